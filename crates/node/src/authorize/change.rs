//! Derives the change of the stored users that `ACL SETUSER` or `ACL DELUSER` asks for.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::users::{USERS_MAX, UserChange};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::DEFAULT_USER;

use crate::auth::ChannelDefault;
use crate::auth::LocalUsers;
use crate::auth::peers::need_password;
use crate::auth::rules::{RuleError, User, parse_name};
use crate::state::NodeState;

pub(crate) fn set_user(
    name: &[u8],
    rules: &[&[u8]],
    map: &Map,
    node: &NodeState,
) -> Result<UserChange, Failure> {
    let user = changed_user(name, rules, map, &node.users.local())?;
    let rules: Arc<str> = user.rules().into();
    check_peer_ports([(Arc::clone(&user.name), Arc::clone(&rules))], map, node)
        .map_err(|why| Failure::owned(format!("ERR {why}")))?;
    Ok(UserChange { as_of: map.users.ver, rules: Some(rules), names: vec![user.name] })
}

/// Checks that the `changed` users, each a name and rules, bring no first password that the peer
/// ports would [bypass](crate::auth::peers).
///
/// # Errors
///
/// A message with the remedy.
pub fn check_peer_ports(
    changed: impl IntoIterator<Item = (Arc<str>, Arc<str>)>,
    map: &Map,
    node: &NodeState,
) -> Result<(), &'static str> {
    if !node.users.peer_proof.admits_strangers(Some(map)) || need_password(&map.users.rules) {
        return Ok(());
    }
    let mut users = map.users.rules.clone();
    users.extend(changed);
    if need_password(&users) {
        return Err(
            "the cluster has no secret, so anyone could read all data through a peer port \
                    without the password: first restart each node with --secret-file FILE and \
                    --allow-without secret, and then without --allow-without",
        );
    }
    Ok(())
}

pub(crate) fn plan(args: Args<'_>, map: &Map, node: &NodeState) -> Result<UserChange, Failure> {
    if args.is(1, "setuser") {
        return set_user(args.get(2), &Vec::from_iter(args.from(3).values()), map, node);
    }
    let (local, as_of) = (node.users.local(), map.users.ver);
    let mut names = Vec::new();
    for name in (2..args.len()).filter_map(|idx| parse_name(args.get(idx)).ok()) {
        if name == DEFAULT_USER {
            return Err(Failure::text("ERR The 'default' user cannot be removed"));
        }
        check_not_in_file(name, &local)?;
        let stored = map.users.rules.get_key_value(name).map(|(name, _)| Arc::clone(name));
        names.extend(stored.filter(|name| !names.contains(name)));
    }
    Ok(UserChange { as_of, names, rules: None })
}

/// Validates a user of a backup, and returns the change that stores it. Returns `None` if the
/// node's files define the user, or how it logs in.
///
/// # Errors
///
/// A message that names the user, if the name or the rules are invalid.
pub fn check_stored(
    name: &str,
    rules: &str,
    node: &NodeState,
) -> Result<Option<UserChange>, String> {
    let parse = |name| {
        User::new(name)
            .with(rules.split_ascii_whitespace().map(str::as_bytes), ChannelDefault::None)
    };
    let user = parse_name(name.as_bytes())
        .and_then(parse)
        .map_err(|error| format!("user {name:?}: {error}"))?;
    let local = node.users.local();
    let has_files = local.passwords.is_some() || local.file.is_some();
    let is_local = check_not_in_file(name, &local).is_err()
        || name == DEFAULT_USER && has_files && user.passwords.is_none();
    Ok((!is_local).then(|| UserChange {
        as_of: 0,
        rules: Some(user.rules().into()),
        names: vec![user.name],
    }))
}

fn changed_user(
    name: &[u8],
    rules: &[&[u8]],
    map: &Map,
    local: &LocalUsers,
) -> Result<User, Failure> {
    let invalid = |error: RuleError| Failure::owned(format!("ERR Error in ACL SETUSER {error}"));
    let name = parse_name(name).map_err(invalid)?;
    check_not_in_file(name, local)?;
    let rules = || rules.iter().copied();
    let is_any = |word: &str| rules().any(|rule| rule.eq_ignore_ascii_case(word.as_bytes()));
    let sets_password =
        is_any("resetpass") || rules().any(|it| matches!(it, [b'>' | b'<' | b'#' | b'!', ..]));
    let has_files = local.passwords.is_some() || local.file.is_some();
    if name == DEFAULT_USER
        && (local.passwords.is_some() && sets_password || has_files && is_any("nopass"))
    {
        return Err(Failure::text(
            "ERR --password-file or --acl-file decides how the default user logs in: change the \
             file and send SIGHUP",
        ));
    }
    let user = match map.users.rules.get(name) {
        Some(stored) => User::from_stored(name, stored),
        None if map.users.rules.len() >= USERS_MAX => {
            return Err(Failure::owned(format!(
                "ERR the limit of {USERS_MAX} users is reached: delete one"
            )));
        }
        // The stored user would require a password, which would end anonymous access by surprise.
        None if name == DEFAULT_USER && local.is_login_optional && !is_any("off") => {
            return Err(Failure::text(
                "ERR changing the default user would lock out the clients that do not log in: \
                 remove `password` from --allow-without first",
            ));
        }
        None if name == DEFAULT_USER => local.initial_default_user(),
        None => User::initial(name, local.channel_default),
    };
    user.with(rules(), local.channel_default).map_err(invalid)
}

fn check_not_in_file(name: &str, local: &LocalUsers) -> Result<(), Failure> {
    if local.file.as_ref().is_some_and(|file| file.0.contains_key(name)) {
        return Err(Failure::owned(format!(
            "ERR user {name} is defined in a file: change --acl-file and run ACL LOAD, or change \
             redis.conf and restart"
        )));
    }
    Ok(())
}

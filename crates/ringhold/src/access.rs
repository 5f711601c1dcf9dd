//! The I/O for access control: the password and ACL files, and the audit log.

mod audit_log;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use audit_log::AuditLog;
use ringhold_node::auth::ChannelDefault;
use ringhold_node::auth::Event;
use ringhold_node::auth::file::AclFile;
use ringhold_node::auth::{AccessHost, LocalUsers, Passwords};
use ringhold_node::state::NodeState;

use crate::StartError;
use ringhold_host::clock::boot_time;
use ringhold_host::random::random_bytes;
use ringhold_host::text::read_text;
use ringhold_server::settings::{Safeguard, Settings, SettingsError};
use ringhold_server::shared::Shared;

#[derive(Debug)]
struct Host {
    /// Weak, because the node's state owns the host.
    shared: Weak<Shared>,
    acl_file: Option<PathBuf>,
    audit_log: Option<AuditLog>,
}

/// Connects the users of a starting node to its files and its cluster.
pub(crate) fn install(shared: &Arc<Shared>, config: &Settings) -> Result<(), StartError> {
    let open = |path: &Path| {
        AuditLog::open(path).map_err(|error| {
            invalid("audit-log", format!("cannot append to {}: {error}", path.display()))
        })
    };
    let audit_log = config.audit_log.as_deref().map(open).transpose()?;
    let host =
        Host { shared: Arc::downgrade(shared), acl_file: config.acl_file.clone(), audit_log };
    drop(shared.node.users.host.set(Box::new(host)));
    Ok(())
}

/// Reads the password file and the ACL file, as far as the node has them.
pub(crate) fn read_local_users(config: &Settings) -> Result<LocalUsers, StartError> {
    Ok(LocalUsers {
        passwords: config
            .password_file
            .as_deref()
            .map(read_passwords)
            .transpose()?
            .or_else(|| config.password.clone()),
        is_password_given: config.password.is_some() && config.password_file.is_none(),
        file: match &config.acl_file {
            Some(path) => Some(read_acl_file(path, config.redis.channel_default)?),
            None => config.redis.users.clone(),
        },
        channel_default: config.redis.channel_default,
        is_login_optional: config.allow_without.contains(&Safeguard::Password),
    })
}

/// Reads both files again. If either is invalid, nothing changes.
pub(crate) fn reload(node: &NodeState, config: &Settings) -> Result<(), StartError> {
    let local = read_local_users(config);
    if config.password_file.is_some() || config.acl_file.is_some() {
        let outcome = if local.is_ok() { "ok" } else { "failed" };
        node.audit(&Event { user: "(node)", client: "", action: "reload users", outcome });
    }
    let local = local?;
    node.users.change_local(&node.namespaces, |known| {
        let passwords =
            if local.is_password_given { known.passwords.take() } else { local.passwords };
        *known = LocalUsers { passwords, ..local };
    });
    Ok(())
}

fn read_passwords(path: &Path) -> Result<Passwords, StartError> {
    let text = read_text(path)
        .map_err(|source| StartError::PasswordFile { path: path.to_owned(), source })?;
    Passwords::parse(&text)
        .map_err(|source| StartError::Passwords { path: path.to_owned(), source })
}

fn read_acl_file(path: &Path, channels: ChannelDefault) -> Result<AclFile, StartError> {
    let text = read_text(path).map_err(|error| format!("cannot read it: {error}"));
    text.and_then(|text| AclFile::parse(&text, channels))
        .map_err(|reason| invalid("acl-file", format!("{}: {reason}", path.display())))
}

fn invalid(setting: &'static str, reason: String) -> StartError {
    StartError::Settings(SettingsError::new(setting, reason))
}

impl AccessHost for Host {
    fn audit(&self, event: &Event<'_>) {
        let Event { user, client, action, outcome } = *event;
        tracing::info!(target: "ringhold::audit", user, client, outcome, "audit: {action}");
        if let (Some(log), Some(shared)) = (&self.audit_log, self.shared.upgrade()) {
            let NodeState { clock, name, .. } = &shared.node;
            log.add(&serde_json::json!({
                "time_ms": clock.wall(clock.at(boot_time())).unix_micros / 1000,
                "node": name, "user": user, "client": client, "action": action, "outcome": outcome,
            }));
        }
    }

    fn reload(&self) -> Result<(), String> {
        let path = self.acl_file.as_ref().ok_or("this node was started without --acl-file")?;
        let Shared { node, config, .. } = &*self.shared.upgrade().ok_or("the node is stopping")?;
        let file = read_acl_file(path, config.redis.channel_default);
        let file = file.map_err(|error| error.to_string())?;
        node.users.change_local(&node.namespaces, |local| local.file = Some(file));
        Ok(())
    }

    fn random(&self) -> Option<[u8; 32]> {
        random_bytes().ok()
    }
}

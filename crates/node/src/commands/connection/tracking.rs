//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::client_registry::ServerRole;
use ringhold_shard::messaging::tracking::{Tracking, TrackingMode, redirect_id};
use ringhold_shard::messaging::{Redirect, TopicKind};

use super::pubsub::{TOO_MANY_SUBSCRIPTIONS, check_name};
use crate::commands::{Call, CommandResult};
use crate::state::NodeState;

#[derive(Default)]
struct Options<'a> {
    redirect: Option<Redirect>,
    prefixes: Vec<&'a [u8]>,
    flags: BTreeSet<&'static str>,
}

impl<'a> Options<'a> {
    fn parse(mut args: Args<'a>, node: &NodeState) -> Result<Self, Failure> {
        let mut options = Self::default();
        while args.len() > 0 {
            if let Some(flag) =
                ["bcast", "optin", "optout", "noloop"].into_iter().find(|it| args.is(0, it))
            {
                options.flags.insert(flag);
                args = args.from(1);
                continue;
            }
            if args.len() > 1 && args.is(0, "prefix") {
                check_name(TopicKind::Prefix, args.get(1))?;
                options.prefixes.push(args.get(1));
            } else if args.len() == 1 || !args.is(0, "redirect") {
                return Err(Failure::SYNTAX);
            } else if options.redirect.is_some() {
                return Err(Failure::text(
                    "ERR A client can only redirect to a single other client",
                ));
            } else {
                let id = u64::try_from(args.integer(1)?).ok();
                let target = id.and_then(|id| node.broker.locate_client(id, &node.clients));
                let target = target.ok_or(Failure::text(
                    "ERR The client ID you want redirect to does not exist",
                ))?;
                options.redirect = Some(Redirect { target, is_broken: false });
            }
            args = args.from(2);
        }
        Ok(options)
    }

    /// Returns the mode that the options select for a client that has the mode `old`.
    fn mode(&self, old: Option<TrackingMode>) -> Result<TrackingMode, Failure> {
        use TrackingMode::{AllReads, Broadcast, OptIn, OptOut};
        let switch = |name| {
            Failure::owned(format!(
                "ERR You can't switch {name} before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            ))
        };
        match ["bcast", "optin", "optout"].map(|flag| self.flags.contains(flag)) {
            [false, ..] if !self.prefixes.is_empty() => {
                Err(Failure::text("ERR PREFIX option requires BCAST mode to be enabled"))
            }
            [is_broadcast, ..] if old.is_some_and(|old| (old == Broadcast) != is_broadcast) => {
                Err(switch("BCAST mode on/off"))
            }
            [true, false, false] => Ok(Broadcast),
            [true, ..] => Err(Failure::text("ERR OPTIN and OPTOUT are not compatible with BCAST")),
            [_, true, true] => {
                Err(Failure::text("ERR You can't specify both OPTIN mode and OPTOUT mode"))
            }
            [_, true, _] if old != Some(OptOut) => Ok(OptIn),
            [_, _, true] if old != Some(OptIn) => Ok(OptOut),
            [_, false, false] => Ok(AllReads),
            _ => Err(switch("OPTIN/OPTOUT mode")),
        }
    }

    /// Fails if a key could match two prefixes. In sorted order, such prefixes are neighbors.
    fn check_overlap(&self, known: &BTreeSet<Arc<[u8]>>) -> CommandResult {
        let mut all =
            Vec::from_iter(known.iter().map(|it| &**it).chain(self.prefixes.iter().copied()));
        all.sort_unstable();
        let Some(pair) = all.windows(2).find(|pair| pair[1].starts_with(pair[0])) else {
            return Ok(());
        };
        Err(Failure::owned(format!(
            "ERR Prefix '{}' overlaps with the prefix '{}': keep only the shorter one",
            pair[1].escape_ascii(),
            pair[0].escape_ascii()
        )))
    }
}

/// `CLIENT TRACKING ON | OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(crate) fn tracking(call: &mut Call<'_, '_>) -> CommandResult {
    let options = Options::parse(call.args.from(3), call.node)?;
    if call.args.is(2, "on") {
        enable(options, call)?;
    } else if call.args.is(2, "off") {
        call.state.end_tracking(&call.node.broker);
    } else {
        return Err(Failure::SYNTAX);
    }
    call.state.confirm_subscriptions(&call.node.broker);
    call.reply().ok();
    Ok(())
}

fn enable(mut options: Options<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let (state, broker) = (&mut *call.state, &call.node.broker);
    let mode = options.mode(state.tracking().map(|it| it.mode))?;
    options.check_overlap(state.messaging().names(TopicKind::Prefix))?;
    if call.access.is_replicated() {
        return Err(Failure::text(
            "ERR CLIENT TRACKING ON inside MULTI would miss the transaction's reads: send it first",
        ));
    } else if !broker.can_subscribe(options.prefixes.iter().copied(), ServerRole::Primary) {
        return Err(TOO_MANY_SUBSCRIPTIONS);
    }
    if mode == TrackingMode::Broadcast && options.prefixes.is_empty() {
        options.prefixes.push(b"");
    }
    state.subscribe(TopicKind::Tracking, b"", broker, call.now.instant);
    for prefix in options.prefixes {
        state.subscribe(TopicKind::Prefix, prefix, broker, call.now.instant);
    }
    let (is_no_loop, redirect) = (options.flags.contains("noloop"), options.redirect);
    state.messaging().tracking =
        Some(Tracking { mode, is_no_loop, redirect, is_caching_given: false });
    state.set_caller(None);
    Ok(())
}

/// `CLIENT CACHING YES | NO`
pub(crate) fn caching(call: &mut Call<'_, '_>) -> CommandResult {
    let tracking = call.state.messaging().tracking.as_mut().ok_or(Failure::text(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    ))?;
    let answers = [("YES", "OPTIN", TrackingMode::OptIn), ("NO", "OPTOUT", TrackingMode::OptOut)];
    let (answer, name, mode) =
        answers.into_iter().find(|it| call.args.is(2, it.0)).ok_or(Failure::SYNTAX)?;
    if tracking.mode != mode {
        return Err(Failure::owned(format!(
            "ERR CLIENT CACHING {answer} is only valid when tracking is enabled in {name} mode."
        )));
    }
    tracking.is_caching_given = true;
    call.state.set_caller(None);
    call.reply().ok();
    Ok(())
}

/// `CLIENT TRACKINGINFO`
pub(crate) fn info(call: &mut Call<'_, '_>) {
    let tracking = call.state.tracking();
    let mut flags = vec![if tracking.is_some() { "on" } else { "off" }];
    if let Some(Tracking { mode, is_no_loop, redirect, is_caching_given }) = tracking {
        let of_mode: &[&str] = match mode {
            TrackingMode::AllReads => &[],
            TrackingMode::Broadcast => &["bcast"],
            TrackingMode::OptIn => &["optin", "caching-yes"],
            TrackingMode::OptOut => &["optout", "caching-no"],
        };
        flags.extend(of_mode.iter().take(1 + usize::from(is_caching_given)));
        flags.extend(is_no_loop.then_some("noloop"));
        flags.extend(redirect.filter(|it| it.is_broken).map(|_| "broken_redirect"));
    }
    let prefixes = call.state.messaging().names(TopicKind::Prefix).clone();
    let mut reply = call.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect_id(tracking));
    reply.bulk(b"prefixes");
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

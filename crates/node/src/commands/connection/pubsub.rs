//! The pub/sub commands. Every node knows all subscriptions, so none of them is forwarded.

use std::sync::Arc;

use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_request::limits::REPLY_LEN_MAX;
use ringhold_shard::messaging::events::KEYSPACE_PREFIX;
use ringhold_shard::messaging::{
    CHANNEL_LEN_MAX, MESSAGE_LEN_MAX, Message, MessageKind, SWITCH_CHANNEL, TopicKind,
};
use ringhold_shard::transaction::Notice;
use ringhold_wire::resp::table::CommandId;

use crate::auth::{Permission, Target};
use crate::authorize::http::UNKNOWN_NAMESPACE;
use crate::commands::server::command::help;
use crate::commands::{Call, CommandResult};

/// Maximum bytes of a pattern from its first `*` on. They are matched at each offset of a channel.
const PATTERN_TAIL_LEN_MAX: usize = 128;
/// Maximum memory for the messages of one script or transaction, in bytes.
const UNPUBLISHED_LEN_MAX: usize = 32 << 20;
/// Memory of such a message apart from its channel and payload, in bytes.
const MESSAGE_OVERHEAD_LEN: usize = 96;

pub(crate) const TOO_MANY_SUBSCRIPTIONS: Failure = Failure::text(
    "ERR the subscriptions on this node would exceed 48 MiB: unsubscribe, or use another node",
);

/// Defines handlers that pass their name and a kind of topic to a shared function.
macro_rules! topic_handlers {
    ($($name:ident = $shared:ident($kind:ident);)*) => {$(
        pub(crate) fn $name(call: &mut Call<'_, '_>) -> CommandResult {
            $shared(call, stringify!($name), TopicKind::$kind)
        }
    )*};
}

topic_handlers! {
    subscribe = add(Channel);
    psubscribe = add(Pattern);
    ssubscribe = add(ShardChannel);
    unsubscribe = remove(Channel);
    punsubscribe = remove(Pattern);
    sunsubscribe = remove(ShardChannel);
}

pub(crate) fn check_name(kind: TopicKind, name: &[u8]) -> CommandResult {
    if kind == TopicKind::Pattern {
        Pattern::new(name)?;
        if name.iter().skip_while(|byte| **byte != b'*').count() > PATTERN_TAIL_LEN_MAX {
            return Err(Failure::owned(format!(
                "ERR a pattern can have at most {PATTERN_TAIL_LEN_MAX} bytes from its first '*' on"
            )));
        }
    } else if name.len() > CHANNEL_LEN_MAX {
        let len = name.len();
        return Err(Failure::limit(format!(
            "ERR name of {len} bytes exceeds the limit of {CHANNEL_LEN_MAX} bytes"
        )));
    }
    Ok(())
}

/// `SUBSCRIBE channel [channel …]`
fn add(call: &mut Call<'_, '_>, verb: &str, kind: TopicKind) -> CommandResult {
    let (names, broker) = (call.args.from(1), &call.node.broker);
    names.values().try_for_each(|name| check_name(kind, name))?;
    if !broker.can_subscribe(names.values(), call.state.record.role) {
        return Err(TOO_MANY_SUBSCRIPTIONS);
    }
    for name in names.values() {
        call.state.subscribe(kind, name, broker, call.now.instant);
        confirm(call, verb, kind, Some(name));
    }
    call.state.confirm_subscriptions(broker);
    Ok(())
}

/// `UNSUBSCRIBE [channel …]`
#[expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]
fn remove(call: &mut Call<'_, '_>, verb: &str, kind: TopicKind) -> CommandResult {
    let mut names = Vec::from_iter(call.args.from(1).values().map(Arc::from));
    if names.is_empty() {
        names.extend(call.state.messaging().names(kind).iter().cloned());
    }
    if names.is_empty() {
        confirm(call, verb, kind, None);
    }
    for name in names {
        call.state.unsubscribe(kind, &name, &call.node.broker);
        confirm(call, verb, kind, Some(&name));
    }
    call.state.confirm_subscriptions(&call.node.broker);
    Ok(())
}

fn confirm(call: &mut Call<'_, '_>, verb: &str, kind: TopicKind, name: Option<&[u8]>) {
    let [channels, patterns, shard_channels] =
        TopicKind::PUBSUB.map(|kind| call.state.messaging().names(kind).len());
    let mut reply = call.reply();
    reply.push(3);
    reply.bulk(verb.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.unsigned(if kind == TopicKind::ShardChannel {
        shard_channels
    } else {
        channels + patterns
    } as u64);
}

/// `PUBLISH channel message`
pub(crate) fn publish(call: &mut Call<'_, '_>) -> CommandResult {
    send(call, MessageKind::Plain)
}

/// `SPUBLISH shardchannel message`
pub(crate) fn spublish(call: &mut Call<'_, '_>) -> CommandResult {
    send(call, MessageKind::Shard)
}

fn send(call: &mut Call<'_, '_>, kind: MessageKind) -> CommandResult {
    let (channel, payload, broker) = (call.args.get(1), call.args.get(2), &call.node.broker);
    check_name(TopicKind::Channel, channel)?;
    if channel == SWITCH_CHANNEL {
        return Err(Failure::text(
            "NOPERM only nodes may publish on +switch-master: use another channel",
        ));
    }
    if payload.len() > MESSAGE_LEN_MAX {
        return Err(Failure::limit_text(
            "ERR the message exceeds 16 MiB: store it under a key and publish the key",
        ));
    }
    let len = channel.len() + payload.len() + MESSAGE_OVERHEAD_LEN;
    let message = Message { kind, channel: channel.into(), payload: payload.into() };
    let messaging = call.state.messaging();
    let count = if call.access.is_replicated() {
        if messaging.unpublished_len + len > UNPUBLISHED_LEN_MAX {
            return Err(Failure::limit_text(
                "ERR a script or transaction can publish at most 32 MiB: split it",
            ));
        }
        let count = broker.receiver_count(&message);
        messaging.unpublished_len += len;
        messaging.unpublished.push(message);
        count
    } else if let Some(transaction) = &mut call.access.transaction {
        let count = broker.receiver_count(&message);
        transaction.defer(Notice::Published(message));
        count
    } else {
        broker.publish(message, &mut messaging.awaited, call.now)
    };
    call.access.transaction.iter_mut().for_each(|it| it.has_effects = true);
    call.access.record_copy(len);
    call.access.record_visits(count.min(u32::MAX.into()));
    call.reply().unsigned(count);
    Ok(())
}

/// `PUBSUB CHANNELS | NUMPAT | NUMSUB | SHARDCHANNELS | SHARDNUMSUB | HELP`
pub(crate) fn pubsub(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, broker, reach) = (call.args, &call.node.broker, call.state.reach());
    let sub = args.get(1).to_ascii_lowercase();
    let (sub, kind) = sub
        .strip_prefix(b"shard")
        .map_or((&*sub, TopicKind::Channel), |it| (it, TopicKind::ShardChannel));
    match sub {
        b"channels" if args.len() > 3 => {
            return Err(Failure::owned(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
                args.get(1).escape_ascii()
            )));
        }
        b"channels" => {
            let pattern = Pattern::new(if args.len() == 3 { args.get(2) } else { b"*" })?;
            let mut names = broker.topic_names(kind, reach);
            call.access.record_visits(names.len() as u64);
            // A keyspace channel names a key, and its database 0 may stand for any namespace.
            let permission = Permission::of(CommandId::PubSub, args.get(1));
            let (user, any) = (call.state.login.user(), Target::Namespace(UNKNOWN_NAMESPACE));
            let shows_keys = user.is_none_or(|user| user.check(permission, any).is_ok());
            names.retain(|it| {
                (shows_keys || !it.starts_with(KEYSPACE_PREFIX)) && pattern.matches(it)
            });
            if names.iter().map(|name| name.len()).sum::<usize>() > REPLY_LEN_MAX {
                return Err(Failure::limit_text(
                    "ERR the reply would exceed 64 MiB: use a narrower pattern",
                ));
            }
            call.reply().array(names.len());
            names.iter().for_each(|name| call.reply().bulk(name));
        }
        b"numsub" => {
            call.reply().array(2 * (args.len() - 2));
            for name in args.from(2).values() {
                call.reply().bulk(name);
                call.reply().unsigned(broker.subscriber_count(kind, name, reach));
            }
        }
        b"numpat" => {
            call.reply().unsigned(broker.topic_names(TopicKind::Pattern, reach).len() as u64);
        }
        _ => help(call, CommandId::PubSub),
    }
    Ok(())
}

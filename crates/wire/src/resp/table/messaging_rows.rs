//! The rows of the blocking pops and of the pub/sub commands, in the format of `rows`.

/// Passes the given rows, these and all later ones to the macro `$consumer`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_messaging_rows { ($consumer:ident $($rows:tt)*) => {
    $crate::with_collection_rows! { $consumer $($rows)*
    BLPop => blocking::blpop {
        name: "blpop", arity: -3, group: Group::List, since: "2.0.0", flags: W.and(Flags::BLOCKING),
        keys: TAKE_ANY, routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        traits: Traits::MESSAGING, syntax: "key [key ...] timeout", complexity: O_KEYS,
        summary: "Pops the first element of a list, or waits for one.",
    }
    BRPop => blocking::brpop {
        name: "brpop", arity: -3, group: Group::List, since: "2.0.0", flags: W.and(Flags::BLOCKING),
        keys: TAKE_ANY, routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        traits: Traits::MESSAGING, syntax: "key [key ...] timeout", complexity: O_KEYS,
        summary: "Pops the last element of a list, or waits for one.",
    }
    BLMove => blocking::blmove {
        name: "blmove", arity: 6, group: Group::List, since: "6.2.0",
        flags: WM.and(Flags::BLOCKING), keys: MOVE_ELEMENT, routing: Routing::SameSlot,
        returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "source destination <LEFT|RIGHT> <LEFT|RIGHT> timeout", complexity: O_LOG,
        summary: "Same as LMOVE, but waits for an element.",
    }
    BRPopLPush => blocking::brpoplpush {
        name: "brpoplpush", arity: 4, group: Group::List, since: "2.2.0",
        flags: WM.and(Flags::BLOCKING), keys: MOVE_ELEMENT, routing: Routing::SameSlot,
        returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "source destination timeout", complexity: O_LOG,
        summary: "Same as RPOPLPUSH, but waits for an element.",
    }
    BLMPop => blocking::blmpop {
        name: "blmpop", arity: -5, group: Group::List, since: "7.0.0",
        flags: W.and(MOVABLE).and(Flags::BLOCKING), keys: TAKE_ANY_COUNTED,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "timeout numkeys key [key ...] <LEFT|RIGHT> [COUNT count]", complexity: O_KEYS,
        summary: "Same as LMPOP, but waits for an element.",
    }
    BZPopMin => blocking::bzpopmin {
        name: "bzpopmin", arity: -3, group: Group::SortedSet, since: "5.0.0",
        flags: WF.and(Flags::BLOCKING), keys: TAKE_ANY, routing: Routing::SameSlot,
        returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "key [key ...] timeout", complexity: O_KEYS,
        summary: "Pops the member with the lowest score, or waits for one.",
    }
    BZPopMax => blocking::bzpopmax {
        name: "bzpopmax", arity: -3, group: Group::SortedSet, since: "5.0.0",
        flags: WF.and(Flags::BLOCKING), keys: TAKE_ANY, routing: Routing::SameSlot,
        returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "key [key ...] timeout", complexity: O_KEYS,
        summary: "Pops the member with the highest score, or waits for one.",
    }
    BZMPop => blocking::bzmpop {
        name: "bzmpop", arity: -5, group: Group::SortedSet, since: "7.0.0",
        flags: W.and(MOVABLE).and(Flags::BLOCKING), keys: TAKE_ANY_COUNTED,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always, traits: Traits::MESSAGING,
        syntax: "timeout numkeys key [key ...] <MIN|MAX> [COUNT count]", complexity: O_KEYS,
        summary: "Same as ZMPOP, but waits for a member.",
    }
    Subscribe => pubsub::subscribe {
        name: "subscribe", arity: -2, group: Group::PubSub, since: "2.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "channel [channel ...]", complexity: O_CHANNELS,
        summary: "Subscribes to channels.",
    }
    Unsubscribe => pubsub::unsubscribe {
        name: "unsubscribe", arity: -1, group: Group::PubSub, since: "2.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "[channel [channel ...]]", complexity: O_CHANNELS,
        summary: "Ends subscriptions to channels.",
    }
    PSubscribe => pubsub::psubscribe {
        name: "psubscribe", arity: -2, group: Group::PubSub, since: "2.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "pattern [pattern ...]", complexity: O_CHANNELS,
        summary: "Subscribes to channel patterns.",
    }
    PUnsubscribe => pubsub::punsubscribe {
        name: "punsubscribe", arity: -1, group: Group::PubSub, since: "2.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "[pattern [pattern ...]]", complexity: O_CHANNELS,
        summary: "Ends subscriptions to channel patterns.",
    }
    SSubscribe => pubsub::ssubscribe {
        name: "ssubscribe", arity: -2, group: Group::PubSub, since: "7.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "shardchannel [shardchannel ...]",
        complexity: O_CHANNELS, summary: "Subscribes to shard channels.",
    }
    SUnsubscribe => pubsub::sunsubscribe {
        name: "sunsubscribe", arity: -1, group: Group::PubSub, since: "7.0.0", flags: SUBSCRIBE,
        traits: Traits::BUDGETS_REPLY, syntax: "[shardchannel [shardchannel ...]]",
        complexity: O_CHANNELS, summary: "Ends subscriptions to shard channels.",
    }
    Publish => pubsub::publish {
        name: "publish", arity: 3, group: Group::PubSub, since: "2.0.0", flags: PUBLISH,
        traits: Traits::MESSAGING, syntax: "channel message", complexity: O_RECEIVERS,
        summary: "Sends a message to the subscribers of a channel.",
    }
    SPublish => pubsub::spublish {
        name: "spublish", arity: 3, group: Group::PubSub, since: "7.0.0", flags: PUBLISH,
        traits: Traits::MESSAGING, syntax: "shardchannel message", complexity: O_RECEIVERS,
        summary: "Sends a message to the subscribers of a shard channel.",
    }
    PubSub => pubsub::pubsub {
        name: "pubsub", arity: -2, group: Group::PubSub, since: "2.8.0", subcommands: PUBSUB,
        summary: "Subcommands that report subscriptions.",
    }
} } }

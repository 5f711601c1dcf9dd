//! Follows the message of a script to a subscriber on the backup's node.

use ringhold_shard::client_registry::ClientEntry;
use ringhold_shard::messaging::{
    Awaited, Barrier, Broker, Message, MessageKind, Reach, Subscriber, Topic, TopicKind,
};

use crate::cross_slot::tests::*;

struct Scene {
    fixture: Fixture,
    broker: Arc<Broker>,
    subscriber: Arc<ClientEntry>,
}

impl Scene {
    /// Commits a script that publishes `len` bytes. The primary has yet to flush its link.
    fn new(len: usize) -> Self {
        let (mut fixture, broker) = (Fixture::new(), Arc::<Broker>::default());
        fixture.world.node.broker.follow(&view_of(&fixture.map, FIRST_MEMBER), now().instant);
        fixture.shards.write(0).set_broker(&fixture.world.node.broker);
        broker.follow(&view_of(&fixture.map, fixture.backup.1), now().instant);
        fixture.backup.0.set_broker(&broker);
        let subscriber = Arc::new(ClientEntry::new(1, "a:1".into(), "b:2".into(), now().unix()));
        let (topic, record) =
            (Topic { kind: TopicKind::Channel, name: b"c"[..].into() }, Arc::clone(&subscriber));
        broker.subscribe(topic, Subscriber::new(record, Reach::Cluster), now().instant);
        let mut scene = Self { fixture, broker, subscriber };
        (0..3).for_each(|_| scene.exchange_at(now()));
        let script = format!("return redis.call('PUBLISH', 'c', string.rep('m', {len}))");
        scene.fixture.request(1, &encode_args(&[b"EVAL", script.as_bytes(), b"1", b"k"]));
        scene.fixture.acknowledge();
        scene
    }

    /// Delivers the frames of both brokers after `delay`.
    fn exchange(&self, delay: Duration) {
        self.exchange_at(later(Duration::from_secs(2) + delay));
    }

    fn exchange_at(&self, now: Now) {
        let node = &self.fixture.world.node;
        for (source, from, target) in [
            (&node.broker, FIRST_MEMBER, &self.broker),
            (&self.broker, self.fixture.backup.1, &node.broker),
        ] {
            for (_, frame) in source.flush(|outputs| outputs.frames) {
                target.receive(from, &frame, &node.clients, now);
            }
        }
    }

    fn fail_over(&mut self) {
        let Fixture { map, backup: (shard, member), .. } = &mut self.fixture;
        let (batch, by) = (Batch { slots: SlotSet::all(), as_of: map.idx }, *member);
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::TakeOver { batch, by }]);
        shard.set_view(now(), view_of(map, *member));
        for now in (3..6).map(|it| later(Duration::from_secs(it))) {
            self.broker.tick(0, now.instant);
            shard.tick_replication(now);
            shard.tick(now, 100);
            shard.flush(now);
        }
    }

    /// Returns the number of messages, or `None` if the subscriber is disconnected.
    fn received(&self) -> Option<usize> {
        (!self.subscriber.is_killed()).then(|| self.subscriber.inbox.backlog().0)
    }

    fn is_stored(&self) -> bool {
        self.fixture.backup.0.has_publications(Slot::of_key(b"k"))
    }
}

#[test]
fn successor_sends_a_message_and_the_late_original_is_dropped() {
    let mut scene = Scene::new(1);
    assert_eq!(scene.received(), Some(0));
    scene.fail_over();
    assert_eq!(scene.received(), Some(1));
    scene.exchange(Duration::from_secs(5));
    assert_eq!((scene.received(), scene.is_stored()), (Some(1), false));
}

#[test]
fn message_is_not_repeated_after_a_forced_takeover() {
    let mut scene = Scene::new(1);
    scene.exchange(Duration::ZERO);
    assert_eq!((scene.received(), scene.is_stored()), (Some(1), true));
    scene.fixture.map.cluster_incarnation += 1;
    scene.broker.follow(&view_of(&scene.fixture.map, scene.fixture.backup.1), now().instant);
    scene.fail_over();
    assert_eq!(scene.received(), Some(1));
}

#[test]
fn backup_keeps_a_message_until_it_has_arrived() {
    for mut scene in [1, 600_000].map(Scene::new) {
        for is_stored in [true, false] {
            scene.fixture.shards.write(0).tick(now(), 100);
            scene.fixture.shards.write(0).flush(now());
            scene.fixture.acknowledge();
            assert_eq!(scene.is_stored(), is_stored);
            scene.exchange(Duration::ZERO);
            assert_eq!(scene.received(), Some(1));
        }
    }
}

#[test]
fn subscriber_is_disconnected_if_a_message_is_late_or_was_too_long_to_replicate() {
    let (late, mut long) = (Scene::new(1), Scene::new(600_000));
    late.exchange(Duration::from_secs(1));
    long.fail_over();
    assert_eq!((late.received(), long.received()), (None, None));
}

#[test]
fn late_publish_disconnects_only_if_a_script_may_have_overtaken_it() {
    for (sent_at, expected) in [(now(), Some(2)), (later(Duration::ZERO), None)] {
        let scene = Scene::new(1);
        (0..2).for_each(|_| scene.exchange(Duration::ZERO));
        let (channel, payload) = (b"c"[..].into(), b"m"[..].into());
        let message = Message { kind: MessageKind::Plain, channel, payload };
        scene.fixture.world.node.broker.publish(message, &mut Awaited::new(), sent_at);
        scene.exchange(Duration::from_secs(5));
        assert_eq!(scene.received(), expected);
    }
}

#[test]
fn new_subscriber_gets_no_earlier_message_that_was_still_on_its_way() {
    for (kind, is_confirmed_early, expected) in [
        (MessageKind::Event, false, Some(1)),
        (MessageKind::Plain, false, Some(1)),
        (MessageKind::Event, true, None),
    ] {
        let scene = Scene::new(1);
        let exchange = || (0..3).for_each(|_| scene.exchange(Duration::ZERO));
        let publish = || {
            let message = Message { kind, channel: b"c"[..].into(), payload: b"m"[..].into() };
            scene.fixture.world.node.broker.publish(message, &mut Awaited::new(), now());
        };
        exchange();
        publish();
        let new = Arc::new(ClientEntry::new(2, "a:3".into(), "b:2".into(), now().unix()));
        let topic = Topic { kind: TopicKind::Channel, name: b"c"[..].into() };
        let subscriber = Subscriber::new(Arc::clone(&new), Reach::Cluster);
        scene.broker.subscribe(topic, subscriber, now().instant);
        scene.broker.release_after(&[FIRST_MEMBER], Barrier::Confirmation, ticket(0, 0, 9));
        if is_confirmed_early {
            scene.broker.tick(0, later(Duration::from_secs(5)).instant);
        }
        exchange();
        publish();
        exchange();
        assert_eq!((!new.is_killed()).then(|| new.inbox.backlog().0), expected, "{kind:?}");
        assert_eq!(scene.received(), Some(3));
    }
}

#[test]
fn subscription_waits_for_a_link_that_stays_late() {
    let mut scene = Scene::new(1);
    let Fixture { map, backup: (_, member), .. } = &mut scene.fixture;
    map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::EnableVersion5]);
    scene.broker.follow(&view_of(map, *member), now().instant);
    (0..3).for_each(|_| scene.exchange(Duration::ZERO));
    let received = [1, 2, 3].map(|round| {
        let delay = Duration::from_secs(10 * round);
        let start = later(Duration::from_secs(2) + delay);
        let publish = || {
            let (channel, payload) = (b"c"[..].into(), b"m"[..].into());
            let message = Message { kind: MessageKind::Event, channel, payload };
            scene.fixture.world.node.broker.publish(message, &mut Awaited::new(), start);
        };
        // The client may have had this one on its last connection.
        publish();
        let new = Arc::new(ClientEntry::new(1 + round, "a:3".into(), "b:2".into(), now().unix()));
        let topic = Topic { kind: TopicKind::Channel, name: b"c"[..].into() };
        let subscriber = Subscriber::new(Arc::clone(&new), Reach::Cluster);
        scene.broker.subscribe(topic, subscriber, start.instant);
        scene.broker.release_after(&[FIRST_MEMBER], Barrier::Confirmation, ticket(0, 0, 9));
        scene.broker.tick(0, start.instant.after(Duration::from_secs(2)));
        // The mark is the reply to the first exchange.
        (0..2).for_each(|_| scene.exchange(delay + Duration::from_secs(3)));
        publish();
        scene.exchange(delay + Duration::from_secs(3));
        (!new.is_killed()).then(|| new.inbox.backlog().0)
    });
    assert_eq!(received, [None, Some(1), Some(1)]);
}

#[test]
fn failover_disconnects_those_who_may_have_missed_keyspace_events() {
    for (classes, kind, name, is_disconnected) in [
        ("KEA", TopicKind::Channel, "__keyevent@0__:del", true),
        ("KEA", TopicKind::Pattern, "__key*", true),
        ("KEA", TopicKind::Pattern, "*", true),
        ("KEA", TopicKind::Pattern, "news.*", false),
        ("KEA", TopicKind::Channel, "*", false),
        ("", TopicKind::Pattern, "*", false),
    ] {
        let mut scene = Scene::new(1);
        scene.broker.preset_events(classes.parse().unwrap());
        let (topic, record) =
            (Topic { kind, name: name.as_bytes().into() }, Arc::clone(&scene.subscriber));
        scene.broker.subscribe(topic, Subscriber::new(record, Reach::Cluster), now().instant);
        scene.fail_over();
        scene.broker.follow(&view_of(&scene.fixture.map, scene.fixture.backup.1), now().instant);
        assert_eq!(scene.received().is_none(), is_disconnected, "{classes} {name}");
    }
}

#[test]
fn long_request_only_delays_a_message_and_its_reply() {
    for (is_sender_busy, silence_s, expected) in
        [(true, 0, Some(1)), (false, 0, Some(1)), (true, 2, None), (false, 2, None)]
    {
        let mut scene = Scene::new(1);
        let Fixture { map, backup: (_, member), world, .. } = &mut scene.fixture;
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::EnableVersion5, Command::EnableVersion6]);
        assert!(map.has_version_6());
        let (busy_time, silence) = (Duration::from_secs(3), Duration::from_secs(silence_s));
        let busy_member = if is_sender_busy { FIRST_MEMBER } else { *member };
        let end = now().instant.after(silence + busy_time);
        for (broker, me) in [(&world.node.broker, FIRST_MEMBER), (&scene.broker, *member)] {
            let view = view_of(map, me);
            broker.follow(&view, now().instant);
            broker.tick(0, now().instant.after(silence));
            view.busy().record(busy_member, busy_time, end);
            broker.tick(0, end);
        }
        // A reply that has left lets later messages overtake this one.
        let (frames, released) = world.node.broker.flush(|it| (it.frames, it.released));
        assert_eq!(released.is_empty(), expected.is_some());
        for (_, frame) in frames {
            let now = later(Duration::from_secs(2) + silence + busy_time);
            scene.broker.receive(FIRST_MEMBER, &frame, &world.node.clients, now);
        }
        (0..2).for_each(|_| scene.exchange(silence + busy_time));
        assert_eq!(scene.received(), expected);
    }
}

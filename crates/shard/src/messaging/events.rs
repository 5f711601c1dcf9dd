//! Keyspace notifications: the `notify-keyspace-events` setting, and the messages for an event.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use ringhold_types::id::NamespaceId;

use super::{Message, MessageKind, Topic, TopicKind};

/// The start of the channels whose names contain a key.
pub const KEYSPACE_PREFIX: &[u8] = b"__keyspace@";
/// The letters of the setting, in the order of their bits and of `CONFIG GET`.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// The classes that `A` stands for: all letters before `n`.
const ALL: u16 = bit(b'n') - 1;

const fn bit(letter: u8) -> u16 {
    let mut idx = 0;
    while idx < LETTERS.len() {
        if LETTERS[idx] == letter {
            return 1 << idx;
        }
        idx += 1;
    }
    0
}

/// The letter of an event's class, and the event's name.
pub type Event = (u8, &'static str);

pub const DEL: Event = (b'g', "del");
pub(crate) const EXPIRE: Event = (b'g', "expire");
pub(crate) const PERSIST: Event = (b'g', "persist");
pub const SET: Event = (b'$', "set");

/// A value of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventClasses(pub u16);

impl EventClasses {
    #[inline]
    pub const fn has(self, letter: u8) -> bool {
        self.0 & bit(letter) != 0
    }

    /// Returns the classes, or none if no kind of channel is selected.
    pub(super) const fn effective(self) -> Self {
        if self.has(b'K') || self.has(b'E') { self } else { Self(0) }
    }

    /// Returns whether a class is selected whose events the fast paths cannot produce.
    #[inline]
    pub const fn needs_general_path(self) -> bool {
        self.0 & const { bit(b'n') | bit(b'm') } != 0
    }

    /// Returns the messages for an event on `key`.
    pub(crate) fn messages(
        self,
        (class, name): Event,
        namespace: NamespaceId,
        key: &[u8],
    ) -> impl Iterator<Item = Message> {
        let name = name.as_bytes();
        [(b'K', "keyspace", key, name), (b'E', "keyevent", name, key)]
            .into_iter()
            .filter(move |(letter, ..)| self.has(class) && self.has(*letter))
            .map(move |(_, family, subject, payload)| {
                let prefix = format!("__{family}@{}__:", namespace.0);
                let channel = [prefix.as_bytes(), subject].concat().into();
                Message { kind: MessageKind::Event, channel, payload: payload.into() }
            })
    }
}

impl Message {
    /// Returns the namespace of a keyspace notification, and where the channel names it.
    pub(super) fn event_namespace(&self) -> Option<(NamespaceId, Range<usize>)> {
        // The prefix of the other kind of channel has the same length.
        let start = KEYSPACE_PREFIX.len();
        let rest = self.channel.get(start..).filter(|_| self.kind == MessageKind::Event)?;
        let digits = rest.split(|byte| *byte == b'_').next()?;
        Some((NamespaceId(str::from_utf8(digits).ok()?.parse().ok()?), start..start + digits.len()))
    }

    /// Returns the key of a notification.
    pub(super) fn event_key(&self) -> Option<(NamespaceId, &[u8])> {
        let (namespace, digits) = self.event_namespace()?;
        let subject = self.channel[digits.end..].strip_prefix(b"__:")?;
        Some((
            namespace,
            if self.channel.starts_with(KEYSPACE_PREFIX) { subject } else { &self.payload },
        ))
    }

    /// Returns a notification of another database as the users that are bound to it receive it.
    pub(super) fn in_database_zero(&self) -> Option<Self> {
        let (_, digits) = self.event_namespace().filter(|(id, _)| *id != NamespaceId::DEFAULT)?;
        let channel = [&self.channel[..digits.start], b"0", &self.channel[digits.end..]].concat();
        Some(Self { channel: channel.into(), ..self.clone() })
    }
}

impl Topic {
    /// Returns whether the topic may match the channel of a keyspace notification.
    pub(super) fn may_match_events(&self) -> bool {
        let mut parts = self.name.split(|byte| br"*?[\".contains(byte));
        let start = parts.next().unwrap_or_default();
        let has_wildcard = self.kind == TopicKind::Pattern && parts.next().is_some();
        [b"__keyspace@", b"__keyevent@"]
            .iter()
            .any(|prefix| start.starts_with(*prefix) || has_wildcard && prefix.starts_with(start))
    }
}

impl FromStr for EventClasses {
    type Err = &'static str;

    fn from_str(letters: &str) -> Result<Self, Self::Err> {
        letters.bytes().try_fold(Self(0), |Self(bits), letter| match (letter, bit(letter)) {
            (b'A', _) => Ok(Self(bits | ALL)),
            (_, 0) => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
            (_, bit) => Ok(Self(bits | bit)),
        })
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, rest) =
            if self.0 & ALL == ALL { ("A", Self(self.0 & !ALL)) } else { ("", *self) };
        let letters = LETTERS.iter().filter(|it| rest.has(**it)).map(|it| char::from(*it));
        write!(f, "{all}{}", String::from_iter(letters))
    }
}

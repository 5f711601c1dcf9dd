//! The ids that clients give to their writes, so that they can repeat them on any node
//! (docs/protocol/request-ids.md).

use std::fmt;

use ringhold_cluster::codec::encoded_struct;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::time::Duration;

/// The RESP command that gives an id to the command in its remaining arguments.
pub const WRAPPER: &str = "ONCE";
/// The HTTP header that does the same.
pub const HEADER: &str = "ringhold-request";
/// How long a replica keeps the reply at least.
pub const RETENTION: Duration = Duration::from_secs(60);
/// The error for a command that no id can protect.
pub const UNSUPPORTED: &str = "IDREFUSED a request id needs a write to the keys of one slot that \
    does not block: send the request without one";
/// The error for a new id while the user's completion records fill their share of the memory.
pub const FULL: &str = "IDREFUSED the user's replies of the last minute fill their share of the \
    memory: retry, or raise --memory";
/// The error for an id whose name has a completion record of another request.
pub const REUSED: &str = "IDREUSED the idempotency key or request id belongs to another request: \
    use a new one for each";
/// The record of a request that has claimed its id and has no response yet.
pub const CLAIMED: &[u8] = b"claimed";
/// The record of a request that has given up its claim without any effect.
pub const RELEASED: &[u8] = b"released";
/// The bit that marks the number of an id as a fingerprint.
const FINGERPRINT: u64 = 1 << 63;

/// Identifies a client's write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientRequestId {
    /// A secret of the client.
    pub name: u128,
    /// A counter, which releases the replies to the lower numbers of `name`, or a fingerprint of
    /// the only request of `name`.
    pub number: u64,
    /// Set by the client's node. An id in a snapshot of 0.3.0 may have none, and then matches any.
    pub tenant: Option<Tenant>,
}
encoded_struct!(ClientRequestId { name, number, tenant });

/// The user and the namespace within which the name of an id is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenant {
    /// The hash of the user's name.
    pub user: u64,
    pub namespace: NamespaceId,
}
encoded_struct!(Tenant { user, namespace });

/// A map that the client had before it first sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownMap {
    pub cluster: u128,
    pub idx: MapIdx,
}

/// What one send of a request carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentId {
    pub id: ClientRequestId,
    /// Set if an earlier send may have been executed.
    pub since: Option<KnownMap>,
}

impl ClientRequestId {
    /// Creates the id for an idempotency key.
    #[must_use]
    pub const fn with_fingerprint(name: u128, fingerprint: u64) -> Self {
        Self { name, number: fingerprint | FINGERPRINT, tenant: None }
    }

    #[must_use]
    pub const fn has_fingerprint(self) -> bool {
        self.number & FINGERPRINT != 0
    }
}

impl SentId {
    /// Parses `name.number` or `name.number.cluster.map`, all in hexadecimal.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut fields =
            str::from_utf8(text).ok()?.split('.').map(|it| u128::from_str_radix(it, 16).ok());
        let id = ClientRequestId {
            name: fields.next()??,
            number: fields.next()??.try_into().ok()?,
            tenant: None,
        };
        let Some(cluster) = fields.next() else { return Some(Self { id, since: None }) };
        let since = KnownMap { cluster: cluster?, idx: MapIdx(fields.next()??.try_into().ok()?) };
        fields.next().is_none().then_some(Self { id, since: Some(since) })
    }

    /// Parses a request id from another member, which may end with `~user.namespace`.
    #[must_use]
    pub fn parse_forwarded(text: &[u8]) -> Option<Self> {
        let Some((tag, tenant)) = str::from_utf8(text).ok()?.split_once('~') else {
            return Self::parse(text);
        };
        let (mut tag, (user, namespace)) = (Self::parse(tag.as_bytes())?, tenant.split_once('.')?);
        let namespace = NamespaceId(u16::from_str_radix(namespace, 16).ok()?);
        tag.id.tenant = Some(Tenant { user: u64::from_str_radix(user, 16).ok()?, namespace });
        Some(tag)
    }

    /// Adds the request id to the RESP command at offset `start`.
    ///
    /// # Panics
    ///
    /// If no array starts there.
    pub fn wrap_command(&self, bytes: &mut Vec<u8>, start: usize) {
        let digits = start + 1..line_end(bytes, start);
        let count =
            crate::number::parse_u64(&bytes[digits.clone()]).expect("a command is an array");
        let tag = self.to_string();
        let head =
            format!("{}\r\n${}\r\n{WRAPPER}\r\n${}\r\n{tag}", count + 2, WRAPPER.len(), tag.len());
        bytes.splice(digits, head.into_bytes());
    }

    /// Adds the request id to the HTTP request at offset `start`.
    pub fn add_header(&self, bytes: &mut Vec<u8>, start: usize) {
        let end = line_end(bytes, start);
        bytes.splice(end..end, format!("\r\n{HEADER}: {self}").into_bytes());
    }
}

fn line_end(bytes: &[u8], start: usize) -> usize {
    start + bytes[start..].iter().take_while(|it| **it != b'\r').count()
}

impl fmt::Display for SentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.id.name, self.id.number)?;
        self.since.map_or(Ok(()), |it| write!(f, ".{:x}.{:x}", it.cluster, it.idx.0))?;
        self.id.tenant.map_or(Ok(()), |it| write!(f, "~{:x}.{:x}", it.user, it.namespace.0))
    }
}

//! A summary of a value that does not depend on its encoding.

use ringhold_wire::rdb::{Encoded, Kind, Part, RdbError};

use super::key_sets::hash_of;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) kind: Kind,
    /// The sum of the hashes of the parts, so their order counts only where it is hashed.
    pub(super) sum: u64,
    /// The number of parts that have not expired.
    pub(super) count: u64,
}

impl Digest {
    /// Leaves out expired fields, and the times, counters and idle consumers of a stream, in which
    /// even the replicas of a source differ.
    pub(super) fn of(value: Encoded<'_>, now_ms: i64) -> Result<Self, RdbError> {
        let (mut digest, mut group) = (Self { kind: value.kind()?, sum: 0, count: 0 }, 0);
        value.decode::<RdbError>(&mut |part| {
            let hash = match part {
                // A read of a HyperLogLog caches its count in these bytes of the header.
                Part::String(bytes) if bytes.starts_with(b"HYLL") && bytes.len() >= 16 => {
                    hash_of((&bytes[..8], &bytes[16..]))
                }
                Part::String(bytes) => hash_of(bytes),
                Part::Element(it) if it.deadline_ms.is_some_and(|ms| ms <= now_ms) => return Ok(()),
                Part::Element(it) => {
                    let position = (digest.kind == Kind::List).then_some(digest.count);
                    // Adding zero turns a negative zero into a positive one.
                    let score = (it.score + 0.0).to_bits();
                    hash_of((position, it.name, it.value, score, it.deadline_ms))
                }
                Part::Entry(id, fields) => hash_of((id.ms, id.seq, fields)),
                Part::Header(it) => hash_of((it.last_id.ms, it.last_id.seq)),
                Part::Group(it) => {
                    group = hash_of((it.name, it.last_id.ms, it.last_id.seq));
                    group
                }
                Part::Consumer(_) => return Ok(()),
                Part::Pending(it) => hash_of((group, it.consumer, it.id.ms, it.id.seq)),
            };
            (digest.sum, digest.count) = (digest.sum.wrapping_add(hash), digest.count + 1);
            Ok(())
        })?;
        Ok(digest)
    }
}

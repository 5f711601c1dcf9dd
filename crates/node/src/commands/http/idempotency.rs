//! The ids of idempotency keys, and the form in which a response is recorded: its status digits,
//! then all that follows the fields of the node and the connection.

use ringhold_request::client_request::{CLAIMED, ClientRequestId, FULL, REUSED, SentId, Tenant};
use ringhold_request::error::Failure;
use ringhold_request::error::class::classify;
use ringhold_request::output::Output;
use ringhold_shard::client_records::{ClientRecord, Finding, RecordKey};
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::decode::Request;
use ringhold_wire::resp::encode::Encoder;
use sha2::{Digest, Sha256};

use super::response::ResponseWriter;
use crate::commands::{Call, CommandResult};
use crate::state::NodeState;

/// A claim always has space for a response of this many bytes.
const STATE_LEN_FREE: usize = 1024;

/// Returns the request id for an idempotency key. `scope` holds the key and its user.
#[must_use]
pub fn request_id_of(scope: &[&[u8]], request: &[&[u8]], node: &NodeState) -> SentId {
    // Without the cluster's seed, a client cannot compute the name of another user's record.
    let salt = node.hash_seed.hash(b"idempotency").to_le_bytes();
    let digest = |parts: &[&[u8]]| {
        let add = |all: Sha256, it: &&[u8]| {
            all.chain_update((it.len() as u64).to_le_bytes()).chain_update(it)
        };
        parts.iter().fold(Sha256::new_with_prefix(salt), add).finalize()
    };
    let name = u128::from_le_bytes(*digest(scope).first_chunk().expect("a digest has 32 bytes"));
    let print = u64::from_le_bytes(*digest(request).first_chunk().expect("a digest has 32 bytes"));
    SentId { id: ClientRequestId::with_fingerprint(name, print), since: None }
}

/// Returns the tenant of the ids that `user` sends in `namespace`.
#[must_use]
pub fn tenant_of(user: &[u8], namespace: NamespaceId, node: &NodeState) -> Tenant {
    Tenant { user: node.hash_seed.hash(user), namespace }
}

/// `CLUSTER KEY-CLAIM key tag [state]`: returns the record of id `tag` in the slot of `key`, or
/// claims the id and returns null. The holder of the claim replaces the record with `state`.
pub(crate) fn claim(call: &mut Call<'_, '_>) -> CommandResult {
    let (slot, args, now) = (call.key(2).at.slot, call.args, call.now);
    let id = SentId::parse_forwarded(args.get(3)).ok_or(Failure::SYNTAX)?.id;
    let mut reply = Encoder::new(&mut call.out.bytes, call.state.protocol);
    call.access.write(slot, |shard, _| {
        let state = match shard.find_client_record(slot, id) {
            Finding::Reused => return Err(Failure::text(REUSED)),
            // An empty record stands for a response that there is no memory for.
            _ if args.get(4).len() > STATE_LEN_FREE
                && (args.get(4).len() > shard.record_len_max()
                    || !shard.may_add_client_record(id)) =>
            {
                &[]
            }
            _ if args.len() > 4 => args.get(4),
            Finding::Executed(state) => {
                reply.bulk(state);
                return Ok(());
            }
            Finding::Missing if shard.may_add_client_record(id) => CLAIMED,
            Finding::Missing => return Err(Failure::text(FULL)),
        };
        let key = Some(RecordKey { namespace: call.state.namespace, bytes: args.get(2) });
        shard.add_client_record(slot, id, ClientRecord { reply: state, key }, now);
        reply.null();
        Ok(())
    })
}

/// Returns the record of a response, or `None` for a server error, which has had no effect.
pub(crate) fn compact(response: &[u8]) -> Option<Vec<u8>> {
    let status = response.strip_prefix(b"HTTP/1.1 ")?.get(..3).filter(|it| it[0] != b'5')?;
    let lines = response.split_inclusive(|it| *it == b'\n');
    let own = lines.skip_while(|it| !it.starts_with(b"ringhold-map:")).skip(1);
    let len: usize = own.skip_while(|it| it.starts_with(b"connection:")).map(<[u8]>::len).sum();
    Some([status, &response[response.len() - len..]].concat())
}

fn split(record: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = record.split_at_checked(3).filter(|it| it.0[0].is_ascii_digit())?;
    Some((str::from_utf8(digits).ok()?.parse().ok()?, rest))
}

/// Returns whether a record is a response, and not a RESP reply.
pub(crate) fn is_response(record: &[u8]) -> bool {
    split(record).is_some()
}

/// Appends a recorded response, or the problem for a RESP error.
pub(crate) fn respond(
    request: &Request<'_>,
    at: KeyHash,
    answer: Result<&[u8], &'static str>,
    node: &NodeState,
    out: &mut Output,
) {
    let mut response = ResponseWriter::to(request, at, node, out);
    match answer {
        Ok(record) => {
            let (status, rest) = split(record).expect("the record is a response");
            response.head(status).fields(rest);
        }
        Err(error) => {
            let (class, detail) =
                (classify(error.as_bytes()), error.split_once(' ').map_or(error, |it| it.1));
            response.simple_problem(class.status, class.code, detail);
        }
    }
}

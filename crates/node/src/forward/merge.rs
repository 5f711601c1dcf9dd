//! Merges the replies of several members into one.
//!
//! A command with keys on several members is split into one command per part
//! ([`crate::forward::split`]). The merged reply is the one that a single node would have returned.

use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_request::error::{Failure, Fault};
use ringhold_request::number;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use crate::commands::LcsOptions;
use crate::commands::keys::keyspace::{ScanCursor, ScanPosition};
use crate::encoding::{elements, elements_in, head, replies_in};
use crate::layout::SlotFinder;

/// The rule for combining the replies to a request's parts.
#[derive(Clone, Debug)]
pub(crate) enum Merge {
    /// Passes on the reply to the only part.
    One,
    /// The only part contains several commands. Passes on the reply to the last one.
    Last,
    /// Adds up integer replies.
    Sum,
    /// Replies `OK` if every part did.
    AllOk,
    /// Restores the key order of array elements. For each element of the result, the vector holds
    /// the part that supplies it.
    Interleave(Vec<usize>),
    /// Concatenates arrays. The result is null if every reply is null.
    Concatenate,
    /// Merges `SCAN` pages up to the smallest cursor. Keys beyond that cursor are returned again by
    /// a later call.
    Pages(SlotFinder, HashSeed),
    /// Applies the inner rule to those listed keys that hash to a member's slots. A Redis Cluster
    /// client thus finds each key on the same node, whatever the colocation rules are.
    HashedTo(Member, Arc<Map>, Box<Self>),
    /// Does the same for the listings among these commands, whose `EXEC` is the last part.
    EachHashedTo(Member, Arc<Map>, Vec<CommandId>),
    /// Takes the first non-null reply.
    FirstNonNull,
    /// Builds an array of the parts' replies, including their errors.
    Each,
    /// Computes `LCS` from two values.
    Lcs(Result<LcsOptions, Failure>),
    /// Replies with the error of an invalid command in a transaction, which has no parts.
    Fail(Failure),
    /// Builds an array with one reply per command of a transaction. Each command has a merge rule
    /// and a number of parts.
    PerCommand(Vec<(Self, usize)>),
    /// Applies the inner rule to the parts of a write. An error in one part does not imply that
    /// nothing was written.
    Written(Box<Self>),
}

fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'-' | b'!'))
}

/// Appends an `INDOUBT` error if one part of a write failed and any part was or may have been
/// applied. Returns whether it did.
pub(crate) fn write_in_doubt(part_replies: &[Vec<u8>], out: &mut Vec<u8>) -> bool {
    let Some(error) = part_replies.iter().find(|reply| is_error(reply)) else { return false };
    let done = part_replies.iter().filter(|reply| !is_error(reply)).count();
    let in_doubt =
        part_replies.iter().filter(|it| Fault::from_reply(it) == Some(Fault::InDoubt)).count();
    if done + in_doubt == 0 {
        return false;
    }
    // Keep only the error code, because the message may claim that nothing was executed.
    let code = error[1..].split(u8::is_ascii_whitespace).next().unwrap_or_default().escape_ascii();
    let all = part_replies.len();
    Encoder::new(out, Protocol::Two).error(&format!(
        "INDOUBT {done} of {all} parts were done, {in_doubt} in doubt: a part failed with {code}"
    ));
    true
}

/// Splits `bytes` into complete RESP replies.
pub(crate) fn split_replies(bytes: &[u8]) -> Vec<&[u8]> {
    replies_in(bytes).collect()
}

/// Merges `part_replies` according to `rule` and appends the result, encoded in `protocol`.
pub(crate) fn merge(rule: &Merge, part_replies: &[Vec<u8>], protocol: Protocol, out: &mut Vec<u8>) {
    if let Merge::One = rule {
        return part_replies.iter().for_each(|reply| out.extend_from_slice(reply));
    }
    if let Merge::PerCommand(commands) = rule {
        Encoder::new(out, protocol).array(commands.len());
        let mut rest = part_replies;
        for (rule, parts) in commands {
            merge(rule, rest.split_off(..*parts).unwrap_or_default(), protocol, out);
        }
        return;
    }
    if let Merge::Each = rule {
        Encoder::new(out, protocol).array(part_replies.len());
        return out.extend(part_replies.concat());
    }
    if matches!(rule, Merge::Written(_)) && write_in_doubt(part_replies, out) {
        return;
    }
    if let Some(error) = part_replies.iter().find(|reply| is_error(reply)) {
        return out.extend_from_slice(error);
    }
    match rule {
        Merge::One | Merge::PerCommand(_) | Merge::Each => {}
        Merge::Lcs(Ok(options)) => merge_lcs(*options, part_replies, protocol, out),
        Merge::Lcs(Err(Failure { text, .. })) | Merge::Fail(Failure { text, .. }) => {
            Encoder::new(out, protocol).error(text);
        }
        Merge::Written(rule) => merge(rule, part_replies, protocol, out),
        Merge::HashedTo(member, map, rule) => {
            let own = part_replies.iter().map(|it| hashed_to(*member, map, it));
            merge(rule, &Vec::from_iter(own), protocol, out);
        }
        Merge::EachHashedTo(member, map, commands) => {
            each_hashed_to(*member, map, commands, &part_replies.concat(), out);
        }
        Merge::Last => {
            let last = part_replies.last().and_then(|reply| replies_in(reply).last());
            out.extend_from_slice(last.unwrap_or_default());
        }
        Merge::Sum => {
            let count = |reply: &Vec<u8>| match head(reply) {
                Some(Item::Integer(count)) => count,
                _ => 0,
            };
            Encoder::new(out, protocol).integer(part_replies.iter().map(count).sum());
        }
        Merge::AllOk => Encoder::new(out, protocol).ok(),
        Merge::Interleave(part_order) => interleave(part_order, part_replies, protocol, out),
        Merge::Concatenate => {
            let is_null = |reply: &Vec<u8>| matches!(head(reply), Some(Item::Null));
            if part_replies.iter().all(is_null) {
                return Encoder::new(out, protocol).null();
            }
            let all: Vec<_> = part_replies.iter().flat_map(|reply| elements(reply)).collect();
            Encoder::new(out, protocol).array(all.len());
            all.iter().for_each(|element| out.extend_from_slice(element));
        }
        Merge::Pages(finder, seed) => merge_pages(part_replies, finder, *seed, protocol, out),
        Merge::FirstNonNull => {
            let some = part_replies.iter().find(|reply| !matches!(head(reply), Some(Item::Null)));
            match some {
                Some(reply) => out.extend_from_slice(reply),
                None => Encoder::new(out, protocol).null(),
            }
        }
    }
}

fn interleave(
    part_order: &[usize],
    part_replies: &[Vec<u8>],
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    let mut lists: Vec<_> = part_replies.iter().map(|reply| elements_in(reply)).collect();
    Encoder::new(out, protocol).array(part_order.len());
    for &part in part_order {
        match lists.get_mut(part).and_then(Iterator::next) {
            Some(element) => out.extend_from_slice(element),
            None => Encoder::new(out, protocol).null(),
        }
    }
}

fn each_hashed_to(
    member: Member,
    map: &Map,
    commands: &[CommandId],
    reply: &[u8],
    out: &mut Vec<u8>,
) {
    let replies = elements(reply);
    if replies.len() != commands.len() {
        return out.extend_from_slice(reply);
    }
    Encoder::new(out, Protocol::Two).array(replies.len());
    for (id, reply) in commands.iter().zip(replies) {
        match matches!(id, CommandId::Scan | CommandId::Keys) && !is_error(reply) {
            true => out.extend(hashed_to(member, map, reply)),
            false => out.extend_from_slice(reply),
        }
    }
}

/// Returns a reply to `SCAN` or `KEYS` with only the keys that hash to the slots of `member`.
fn hashed_to(member: Member, map: &Map, reply: &[u8]) -> Vec<u8> {
    let mut keys = elements(reply);
    let mut out = Vec::new();
    if let [cursor, page @ [b'*', ..]] = keys[..] {
        out = [b"*2\r\n", cursor].concat();
        keys = elements(page);
    }
    let is_own = |key| map.slot(Slot::of_key(key)).primary == Some(member);
    keys.retain(|it| matches!(head(it), Some(Item::Bulk(key)) if is_own(key)));
    Encoder::new(&mut out, Protocol::Two).array(keys.len());
    out.extend(keys.concat());
    out
}

fn merge_lcs(options: LcsOptions, values: &[Vec<u8>], protocol: Protocol, out: &mut Vec<u8>) {
    let [one, other] = [0, 1].map(|idx| match values.get(idx).and_then(|reply| head(reply)) {
        Some(Item::Bulk(value)) => value,
        _ => &[],
    });
    let mut reply = Encoder::new(out, protocol);
    if let Err(Failure { text, .. }) = options.reply(one, other, &mut reply) {
        reply.error(&text);
    }
}

/// Merges `SCAN` pages. Each member returns its keys in cursor order along with its next cursor, so
/// the merged page is complete up to the smallest of those cursors.
fn merge_pages(
    part_replies: &[Vec<u8>],
    finder: &SlotFinder,
    seed: HashSeed,
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    let mut next = None::<ScanCursor>;
    let mut keys = Vec::new();
    for reply in part_replies {
        let [cursor, page] = elements(reply)[..] else { continue };
        if let Some(Item::Bulk(cursor)) = head(cursor)
            && let Some(place) = number::parse_u64(cursor).and_then(ScanCursor::of_number)
            && place != ScanCursor::START
        {
            next = next.into_iter().chain([place]).min_by_key(|it| it.rank(finder));
        }
        keys.extend(elements(page));
    }
    if let Some(next) = next.and_then(|it| it.page_end(finder)) {
        keys.retain(
            |key| matches!(head(key), Some(Item::Bulk(key)) if ScanPosition::of_key(key, finder, seed) < next),
        );
    }
    let mut reply = Encoder::new(out, protocol);
    reply.array(2);
    reply.bulk(next.map_or(0, ScanCursor::number).to_string().as_bytes());
    reply.array(keys.len());
    keys.iter().for_each(|key| out.extend_from_slice(key));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(rule: &Merge, part_replies: &[&str], expected: &str) {
        let part_replies: Vec<_> =
            part_replies.iter().map(|reply| reply.as_bytes().to_vec()).collect();
        let mut out = Vec::new();
        merge(rule, &part_replies, Protocol::Two, &mut out);
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }

    #[test]
    fn part_replies_are_merged_by_each_rule() {
        check(&Merge::One, &["$1\r\na\r\n"], "$1\r\na\r\n");
        check(&Merge::Last, &["+OK\r\n+QUEUED\r\n*1\r\n:5\r\n"], "*1\r\n:5\r\n");
        check(&Merge::Sum, &[":2\r\n", ":3\r\n"], ":5\r\n");
        check(&Merge::AllOk, &["+OK\r\n", "+OK\r\n"], "+OK\r\n");
        let part_order = Merge::Interleave(vec![1, 0, 1]);
        check(
            &part_order,
            &["*1\r\n$1\r\na\r\n", "*2\r\n$1\r\nb\r\n$-1\r\n"],
            "*3\r\n$1\r\nb\r\n$1\r\na\r\n$-1\r\n",
        );
        check(
            &Merge::Concatenate,
            &["*0\r\n", "*2\r\n:1\r\n*1\r\n:2\r\n"],
            "*2\r\n:1\r\n*1\r\n:2\r\n",
        );
        check(&Merge::Concatenate, &["$-1\r\n", "*1\r\n:2\r\n"], "*1\r\n:2\r\n");
        check(&Merge::Concatenate, &["$-1\r\n", "$-1\r\n"], "$-1\r\n");
        check(&Merge::FirstNonNull, &["$-1\r\n", "$1\r\nk\r\n"], "$1\r\nk\r\n");
        check(&Merge::FirstNonNull, &["$-1\r\n"], "$-1\r\n");
        let each = Merge::PerCommand(vec![(Merge::AllOk, 2), (Merge::Sum, 1)]);
        check(&each, &["+OK\r\n", "+OK\r\n", ":1\r\n"], "*2\r\n+OK\r\n:1\r\n");
    }

    #[test]
    fn scan_pages_are_merged_up_to_the_smallest_cursor() {
        let seed = HashSeed::new(7);
        let mut keys = ["a", "b", "c"];
        keys.sort_by_key(|key| ScanPosition::of_key(key.as_bytes(), &SlotFinder::default(), seed));
        let [first, second, third] = keys;
        let ends = ScanPosition::of_key(second.as_bytes(), &SlotFinder::default(), seed).cursor();
        let page = |cursor: u64, keys: &[&str]| {
            let cursor = cursor.to_string();
            let keys: String = keys.iter().map(|key| format!("$1\r\n{key}\r\n")).collect();
            let count = keys.matches('$').count();
            format!("*2\r\n${}\r\n{cursor}\r\n*{count}\r\n{keys}", cursor.len())
        };
        let pages = [page(ends, &[first]), page(0, &[third])];
        check(
            &Merge::Pages(SlotFinder::default(), seed),
            &pages.each_ref().map(|page| page.as_str()),
            &page(ends, &[first]),
        );
        let pages = [page(0, &[first, second]), page(0, &[third])];
        let whole = page(0, &[first, second, third]);
        check(
            &Merge::Pages(SlotFinder::default(), seed),
            &pages.each_ref().map(|page| page.as_str()),
            &whole,
        );
    }

    #[test]
    fn error_in_one_part_becomes_the_reply() {
        check(&Merge::Sum, &[":2\r\n", "-ERR no\r\n"], "-ERR no\r\n");
        let each = Merge::PerCommand(vec![(Merge::Sum, 1), (Merge::One, 1)]);
        check(&each, &["-ERR no\r\n", "+OK\r\n"], "*2\r\n-ERR no\r\n+OK\r\n");
    }
}

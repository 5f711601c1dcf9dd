//! One reply out of the answers of several members.
//!
//! A command whose keys are in slots of several members is executed in parts, a command each ([`crate::routing::split`]). What the
//! client reads is what one node would have answered.

use ringhold_store::hash::HashSeed;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};

use crate::commands::keyspace::Place;
use crate::error::Fault;
use crate::number;

/// How the answers of parts become one.
#[derive(Clone, Debug)]
pub(crate) enum Merge {
    /// There is one, and it is the reply.
    One,
    /// There is one, of several commands, and the reply is that of the last.
    Last,
    /// Counts are added.
    Sum,
    /// `OK`, if all are.
    AllOk,
    /// The elements of lists go back to their places: for each element of the reply, of which part the next one is.
    Interleave(Vec<usize>),
    /// Lists are put behind one another; null, if no answer is one.
    Concatenate,
    /// Pages of `SCAN` become one, up to where the first of them ends: what is beyond comes again.
    Pages(HashSeed),
    /// The first that is not null.
    Any,
    /// The replies of several commands in a list, each of so many parts.
    Each(Vec<(Self, usize)>),
    /// As the inner one, of parts that write: an error of one does not say that nothing was done.
    Written(Box<Self>),
}

/// How far the writes of a command have come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tally {
    pub(crate) done: usize,
    pub(crate) in_doubt: usize,
    pub(crate) all: usize,
}

impl Tally {
    /// The error of a command that stops here.
    pub(crate) fn text(self, cause: &str) -> String {
        let Self { done, in_doubt, all } = self;
        format!("INDOUBT {done} of {all} parts were done, {in_doubt} in doubt: {cause}")
    }
}

fn is_error(answer: &[u8]) -> bool {
    matches!(answer.first(), Some(b'-' | b'!'))
}

/// Appends the error of a write whose parts have these answers, if it is neither done nor undone; whether it is so.
pub(crate) fn tell_doubt(answers: &[Vec<u8>], out: &mut Vec<u8>) -> bool {
    let Some(error) = answers.iter().find(|answer| is_error(answer)) else { return false };
    let done = answers.iter().filter(|answer| !is_error(answer)).count();
    let in_doubt = answers.iter().filter(|it| Fault::told_by(it) == Some(Fault::InDoubt)).count();
    if done + in_doubt == 0 {
        return false;
    }
    // Its code alone: the rest may say that nothing was done.
    let code = error[1..].split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let cause = format!("a part was answered with {}", code.escape_ascii());
    let tally = Tally { done, in_doubt, all: answers.len() };
    Encoder::new(out, Protocol::Two).error(&tally.text(&cause));
    true
}

/// Answers of other members: whoever made them has held them against its limits.
const LIMITS: Limits = Limits { bulk_len_max: usize::MAX / 2, elements_max: usize::MAX / 4 };

/// The replies that `bytes` are.
pub(crate) fn replies(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut found) = (bytes, Vec::new());
    let mut decoder = Decoder::new(LIMITS);
    while let Ok(Some(reply)) = decoder.decode(rest) {
        found.push(reply.bytes);
        rest = &rest[reply.bytes.len()..];
    }
    found
}

/// The first item of a reply.
pub(crate) fn head(reply: &[u8]) -> Option<Item<'_>> {
    Decoder::new(LIMITS).decode(reply).ok().flatten().map(|reply| reply.head)
}

/// The elements of a list.
pub(crate) fn elements(reply: &[u8]) -> Vec<&[u8]> {
    let end = reply.iter().position(|&byte| byte == b'\n').map_or(reply.len(), |at| at + 1);
    replies(&reply[end..])
}

/// Appends the reply that `answers` make, in `protocol`.
pub(crate) fn merge(how: &Merge, answers: Vec<Vec<u8>>, protocol: Protocol, out: &mut Vec<u8>) {
    if let Merge::One = how {
        return answers.into_iter().for_each(|answer| out.extend_from_slice(&answer));
    }
    if let Merge::Each(commands) = how {
        Encoder::new(out, protocol).array(commands.len());
        let mut answers = answers.into_iter();
        for (how, parts) in commands {
            merge(how, answers.by_ref().take(*parts).collect(), protocol, out);
        }
        return;
    }
    if matches!(how, Merge::Written(_)) && tell_doubt(&answers, out) {
        return;
    }
    if let Some(error) = answers.iter().find(|answer| is_error(answer)) {
        return out.extend_from_slice(error);
    }
    match how {
        Merge::One | Merge::Each(_) => {}
        Merge::Written(how) => merge(how, answers, protocol, out),
        Merge::Last => {
            let last = answers.last().and_then(|answer| replies(answer).pop());
            out.extend_from_slice(last.unwrap_or_default());
        }
        Merge::Sum => {
            let count = |answer: &Vec<u8>| match head(answer) {
                Some(Item::Integer(count)) => count,
                _ => 0,
            };
            Encoder::new(out, protocol).integer(answers.iter().map(count).sum());
        }
        Merge::AllOk => Encoder::new(out, protocol).ok(),
        Merge::Interleave(places) => {
            let mut lists: Vec<_> =
                answers.iter().map(|answer| elements(answer).into_iter()).collect();
            Encoder::new(out, protocol).array(places.len());
            for &part in places {
                match lists.get_mut(part).and_then(Iterator::next) {
                    Some(element) => out.extend_from_slice(element),
                    None => Encoder::new(out, protocol).null(),
                }
            }
        }
        Merge::Concatenate => {
            let is_null = |answer: &Vec<u8>| matches!(head(answer), Some(Item::Null));
            if answers.iter().all(is_null) {
                return Encoder::new(out, protocol).null();
            }
            let all: Vec<_> = answers.iter().flat_map(|answer| elements(answer)).collect();
            Encoder::new(out, protocol).array(all.len());
            all.iter().for_each(|element| out.extend_from_slice(element));
        }
        Merge::Pages(seed) => merge_pages(&answers, *seed, protocol, out),
        Merge::Any => {
            let some = answers.iter().find(|answer| !matches!(head(answer), Some(Item::Null)));
            match some {
                Some(answer) => out.extend_from_slice(answer),
                None => Encoder::new(out, protocol).null(),
            }
        }
    }
}

/// Each member has listed keys in the order of their places, and says where it goes on: all are listed before the least of
/// these.
fn merge_pages(answers: &[Vec<u8>], seed: HashSeed, protocol: Protocol, out: &mut Vec<u8>) {
    let (mut next, mut keys) = (None::<Place>, Vec::new());
    for answer in answers {
        let [cursor, page] = elements(answer)[..] else { continue };
        if let Some(Item::Bulk(cursor)) = head(cursor)
            && let Some(place) = number::parse_u64(cursor).and_then(Place::of_cursor)
            && place != Place::START
        {
            next = Some(next.map_or(place, |least| least.min(place)));
        }
        keys.extend(elements(page));
    }
    if let Some(next) = next {
        keys.retain(
            |key| matches!(head(key), Some(Item::Bulk(key)) if Place::of_key(key, seed) < next),
        );
    }
    let mut reply = Encoder::new(out, protocol);
    reply.array(2);
    reply.bulk(next.map_or(0, Place::cursor).to_string().as_bytes());
    reply.array(keys.len());
    keys.iter().for_each(|key| out.extend_from_slice(key));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(how: &Merge, answers: &[&str], expected: &str) {
        let answers = answers.iter().map(|answer| answer.as_bytes().to_vec()).collect();
        let mut out = Vec::new();
        merge(how, answers, Protocol::Two, &mut out);
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }

    #[test]
    fn answers_of_parts_are_one_reply() {
        check(&Merge::One, &["$1\r\na\r\n"], "$1\r\na\r\n");
        check(&Merge::Last, &["+OK\r\n+QUEUED\r\n*1\r\n:5\r\n"], "*1\r\n:5\r\n");
        check(&Merge::Sum, &[":2\r\n", ":3\r\n"], ":5\r\n");
        check(&Merge::AllOk, &["+OK\r\n", "+OK\r\n"], "+OK\r\n");
        let places = Merge::Interleave(vec![1, 0, 1]);
        check(
            &places,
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
        check(&Merge::Any, &["$-1\r\n", "$1\r\nk\r\n"], "$1\r\nk\r\n");
        check(&Merge::Any, &["$-1\r\n"], "$-1\r\n");
        let each = Merge::Each(vec![(Merge::AllOk, 2), (Merge::Sum, 1)]);
        check(&each, &["+OK\r\n", "+OK\r\n", ":1\r\n"], "*2\r\n+OK\r\n:1\r\n");
    }

    #[test]
    fn pages_end_where_the_first_of_them_ends() {
        let seed = HashSeed::new(7);
        let mut keys = ["a", "b", "c"];
        keys.sort_by_key(|key| Place::of_key(key.as_bytes(), seed));
        let [first, second, third] = keys;
        let ends = Place::of_key(second.as_bytes(), seed).cursor();
        let page = |cursor: u64, keys: &[&str]| {
            let cursor = cursor.to_string();
            let keys: String = keys.iter().map(|key| format!("$1\r\n{key}\r\n")).collect();
            let count = keys.matches('$').count();
            format!("*2\r\n${}\r\n{cursor}\r\n*{count}\r\n{keys}", cursor.len())
        };
        let pages = [page(ends, &[first]), page(0, &[third])];
        check(
            &Merge::Pages(seed),
            &pages.each_ref().map(|page| page.as_str()),
            &page(ends, &[first]),
        );
        let pages = [page(0, &[first, second]), page(0, &[third])];
        let whole = page(0, &[first, second, third]);
        check(&Merge::Pages(seed), &pages.each_ref().map(|page| page.as_str()), &whole);
    }

    #[test]
    fn an_error_of_one_part_is_the_reply() {
        check(&Merge::Sum, &[":2\r\n", "-ERR no\r\n"], "-ERR no\r\n");
        let each = Merge::Each(vec![(Merge::Sum, 1), (Merge::One, 1)]);
        check(&each, &["-ERR no\r\n", "+OK\r\n"], "*2\r\n-ERR no\r\n+OK\r\n");
    }
}

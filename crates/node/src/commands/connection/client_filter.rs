//! The filters of `CLIENT LIST` and `CLIENT KILL`, which are those of Valkey.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_types::limits::DATABASES;

use crate::commands::{Call, ECHO_LEN_MAX};

/// The letters that Valkey has for the flags of a client.
const FLAGS: &str = "OSMPxbtRBdcuAUreTIiEN";

type Test = Box<dyn Fn(&ClientEntry) -> bool>;

/// Whether the calling client matches unless `SKIPME` is given.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Includes {
    Caller,
    OnlyOthers,
}

/// The conditions that a client must meet. A repeated filter replaces the earlier one, so their
/// number is bounded.
pub(super) struct Filter {
    /// Each test, by its name and by whether it must fail.
    tests: BTreeMap<(Vec<u8>, bool), Test>,
    /// The values of `ID` and of `NOT-ID`.
    ids: [BTreeSet<u64>; 2],
    skipped_id: Option<u64>,
}

impl Filter {
    /// Parses the filters, starting at argument 2.
    pub(super) fn parse(call: &Call<'_, '_>, mut includes: Includes) -> Result<Self, Failure> {
        let (args, mut idx) = (call.args, 2);
        let (mut tests, mut ids) = (BTreeMap::new(), [BTreeSet::new(), BTreeSet::new()]);
        while idx < args.len() {
            let word = args.get(idx).to_ascii_lowercase();
            let (name, is_negated) =
                word.strip_prefix(b"not-").map_or((&word[..], false), |it| (it, true));
            idx += 2;
            match name {
                _ if idx > args.len() => return Err(Failure::SYNTAX),
                b"id" => {
                    let values =
                        Vec::from_iter(args.from(idx - 1).values().map_while(number::parse_i64));
                    idx += values.len().saturating_sub(1);
                    let values =
                        values.into_iter().map(|it| u64::try_from(it).ok().filter(|id| *id > 0));
                    let values = values.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty());
                    let invalid = Failure::text("ERR client-id should be greater than 0");
                    ids[usize::from(is_negated)].extend(values.ok_or(invalid)?);
                }
                b"skipme" | b"maxage" | b"idle" if is_negated => return Err(Failure::SYNTAX),
                b"skipme" if args.is(idx - 1, "yes") => includes = Includes::OnlyOthers,
                b"skipme" if args.is(idx - 1, "no") => includes = Includes::Caller,
                _ => drop(
                    tests
                        .insert((name.to_vec(), is_negated), test(&word, args.get(idx - 1), call)?),
                ),
            }
        }
        let skipped_id = (includes == Includes::OnlyOthers).then_some(call.state.record.id);
        Ok(Self { tests, ids, skipped_id })
    }

    pub(super) fn matches(&self, record: &ClientEntry) -> bool {
        let [included, excluded] = &self.ids;
        (included.is_empty() || included.contains(&record.id))
            && !excluded.contains(&record.id)
            && self.skipped_id != Some(record.id)
            && self.tests.iter().all(|((_, is_negated), test)| test(record) != *is_negated)
    }
}

/// Returns the test of the filter `word`, without its negation.
fn test(word: &[u8], value: &[u8], call: &Call<'_, '_>) -> Result<Test, Failure> {
    let (text, now) = (String::from_utf8_lossy(value).into_owned(), call.now);
    let error = |cause: &str, end: &str| {
        Failure::owned(format!(
            "ERR {cause}{}{end}",
            String::from_iter(text.chars().take(ECHO_LEN_MAX))
        ))
    };
    let letters = |known: &str, what| match text.chars().all(|it| known.contains(it)) {
        true => Ok(BTreeSet::from_iter(text.chars())),
        false => Err(error(&format!("Unknown {what} found in the provided filter: "), "")),
    };
    Ok(match word.strip_prefix(b"not-").unwrap_or(word) {
        b"addr" => Box::new(move |it| *it.address == text),
        b"laddr" => Box::new(move |it| *it.local_address == text),
        b"ip" => Box::new(move |it| {
            it.address.rsplit_once(':').is_some_and(|it| it.0.trim_matches(['[', ']']) == text)
        }),
        b"name" => Box::new(move |it| !text.is_empty() && *it.names().name == text),
        b"lib-name" => Box::new(move |it| *it.names().library == text),
        b"lib-ver" => Box::new(move |it| *it.names().library_version == text),
        b"user" if call.node.users.get(value).is_none() => {
            return Err(error("No such user '", "'"));
        }
        b"user" => Box::new(move |it| it.names().user() == text),
        b"type" => match &*text.to_ascii_lowercase() {
            "normal" => Box::new(|it| !it.is_subscribed()),
            "pubsub" => Box::new(ClientEntry::is_subscribed),
            "master" | "primary" | "replica" | "slave" => Box::new(|_| false),
            _ => return Err(error("Unknown client type '", "'")),
        },
        b"flags" => {
            let letters = letters(FLAGS, "flags")?;
            Box::new(move |it| letters.is_subset(&it.flags().chars().collect()))
        }
        b"capa" => {
            let is_any = letters("r", "capa")?.is_empty();
            Box::new(move |it| is_any || it.names().can_redirect)
        }
        b"maxage" => seconds("maxage", value)
            .map(|min| Box::new(move |it: &ClientEntry| it.age_s(now) >= min))?,
        b"idle" => seconds("idle", value)
            .map(|min| Box::new(move |it: &ClientEntry| it.idle_s(now) >= min))?,
        b"db" => {
            let invalid = |why| {
                Failure::owned(format!("ERR {} {why}", word.to_ascii_uppercase().escape_ascii()))
            };
            let number = number::parse_i64(value)
                .ok_or_else(|| invalid("is not an integer or out of range"))?;
            let number = u16::try_from(number).ok().filter(|it| *it < DATABASES);
            let number = number.ok_or_else(|| invalid("number should be between 0 and 15"))?;
            Box::new(move |it| it.database() == number)
        }
        _ => return Err(Failure::SYNTAX),
    })
}

fn seconds(name: &str, value: &[u8]) -> Result<u64, Failure> {
    let invalid = |why| Failure::owned(format!("ERR {name} {why}"));
    let seconds =
        number::parse_i64(value).ok_or_else(|| invalid("is not an integer or out of range"))?;
    u64::try_from(seconds)
        .ok()
        .filter(|it| *it > 0)
        .ok_or_else(|| invalid("should be greater than 0"))
}

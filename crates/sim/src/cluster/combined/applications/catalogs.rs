//! A job that keeps renaming a collection which is too large to travel in one piece.

use ringhold_cluster::testing::coverage::mark;
use ringhold_types::prng::Prng;
use ringhold_wire::resp::reply::Reply;

use super::strings;
use crate::cluster::combined::connection::{Application, Commands};
use crate::cluster::combined::ledger::Ledger;

const ELEMENT_COUNT: usize = 120;
/// Three nodes of 16 MiB copy a catalog in three parts.
const ELEMENT_LEN: usize = 100;
const RENAME: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then \
    redis.call('RENAME', KEYS[1], KEYS[2]) \
    if ARGV[1] ~= '' then redis.call(ARGV[1], KEYS[2]) end end";

#[derive(Clone, Debug)]
pub(super) enum Request {
    Build {
        key: String,
    },
    Rename {
        source: String,
        target: String,
    },
    /// Exactly one of the keys must have the catalog, and the target if `is_renamed`.
    Check {
        source: String,
        target: String,
        is_renamed: bool,
    },
    Drop {
        source: String,
        target: String,
    },
}

#[derive(Debug)]
pub(super) struct Catalogs {
    prng: Prng,
    is_list: bool,
    elements: Vec<String>,
    next: Option<Request>,
}

impl Catalogs {
    pub(super) fn new(seed: u64) -> Self {
        let elements = (0..ELEMENT_COUNT).map(|it| format!("{it:0ELEMENT_LEN$}")).collect();
        Self { prng: Prng::new(seed), is_list: false, elements, next: None }
    }

    /// Returns the rename to an unused key, which has the same hash tag half of the time.
    fn rename(&mut self, source: String, ledger: &mut Ledger) -> Request {
        let fresh = ledger.new_key("account:catalog:");
        let tag = source.split(['{', '}']).nth(1).unwrap_or(&source);
        let target = if self.prng.chance(1, 2) { format!("{fresh}{{{tag}}}") } else { fresh };
        Request::Rename { source, target }
    }

    fn is_whole(&self, reply: Reply<'_>) -> bool {
        let mut found = Vec::from_iter(strings(reply));
        if !self.is_list {
            found.sort_unstable();
        }
        found == self.elements
    }
}

impl Application for Catalogs {
    type Request = Request;

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<Request> {
        let build = || Request::Build { key: ledger.new_key("account:catalog:") };
        let request = self.next.take().unwrap_or_else(build);
        match &request {
            Request::Build { key } => {
                self.is_list = self.prng.chance(1, 2);
                let head = [if self.is_list { "RPUSH" } else { "SADD" }, key];
                commands.add(&Vec::from_iter(
                    head.into_iter().chain(self.elements.iter().map(String::as_str)),
                ));
            }
            Request::Rename { source, target } => {
                // The script passes over a source that is lost, which the check then judges. Its
                // later call to the target makes the draft use the contents.
                let next = if self.prng.chance(1, 4) { "PERSIST" } else { "" };
                commands.add(&["EVAL", RENAME, "2", source, target, next]);
            }
            Request::Check { source, target, is_renamed } => {
                commands.add(&["MULTI"]);
                for key in [source, target] {
                    let read: &[&str] =
                        if self.is_list { &["LRANGE", key, "0", "-1"] } else { &["SMEMBERS", key] };
                    commands.add(read);
                }
                if *is_renamed {
                    commands.add(&["EXISTS", source]);
                }
                commands.add(&["EXEC"]);
            }
            Request::Drop { source, target } => commands.add(&["DEL", source, target]),
        }
        Some(request)
    }

    fn finish(&mut self, request: Request, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        self.next = match (request, reply) {
            (Request::Build { key }, Some(_)) => Some(self.rename(key, ledger)),
            (Request::Build { key }, None) => {
                Some(Request::Drop { source: key.clone(), target: key })
            }
            (Request::Rename { source, target }, _) => {
                Some(Request::Check { source, target, is_renamed: reply.is_some() })
            }
            (Request::Check { source, target, is_renamed }, Some(reply)) => {
                let is_right =
                    self.is_whole(reply) && super::integers(reply).iter().all(|it| *it == 0);
                if !is_right {
                    let count = strings(reply).count();
                    ledger.report_loss(
                        &format!("{source} {target}"),
                        &format!("have {count} elements"),
                    );
                }
                mark("application.renamed");
                // A rename without a reply may still run.
                Some(match is_right && is_renamed {
                    true => self.rename(target, ledger),
                    false => Request::Drop { source, target },
                })
            }
            (Request::Drop { .. }, Some(_)) => None,
            (request @ (Request::Check { .. } | Request::Drop { .. }), None) => Some(request),
        };
    }
}

//! Chooses the databases of a log that are replayed, and numbers them for the private node.

use std::collections::BTreeSet;

use anyhow::ensure;
use ringhold_types::limits::DATABASES;
use ringhold_wire::rdb::aof::Command;
use ringhold_wire::resp::table::CommandId;

use crate::transfer::flags::CopyArgs;

/// The databases that a log uses.
#[derive(Default)]
pub(super) struct Survey {
    used: BTreeSet<u64>,
    /// Pairs of databases that exchange keys, in both orders.
    links: BTreeSet<(u64, u64)>,
}

/// The source database of each database of the private node.
#[derive(Default)]
pub(super) struct Databases([Option<u64>; DATABASES as usize]);

/// Returns the indices of the arguments that name a database.
#[expect(clippy::wildcard_enum_match_arm, reason = "other commands use the selected database")]
pub(super) fn database_idxs(command: Command<'_>, id: CommandId) -> Vec<usize> {
    match id {
        CommandId::SwapDb => vec![1, 2],
        CommandId::Move => vec![2],
        CommandId::Copy => (4..command.arg_count()).filter(|it| command.is(it - 1, "db")).collect(),
        _ => Vec::new(),
    }
}

/// Returns a database that a command changes, or `None` if it applies to the whole server.
#[expect(clippy::wildcard_enum_match_arm, reason = "other commands use the selected database")]
pub(super) fn home_of(command: Command<'_>, id: CommandId, selected: u64) -> Option<u64> {
    match id {
        CommandId::FlushAll | CommandId::Function | CommandId::Script => None,
        CommandId::SwapDb => command.number(1),
        _ => Some(selected),
    }
}

impl Survey {
    pub(super) fn note(&mut self, command: Command<'_>, id: CommandId, selected: u64) {
        let Some(home) = home_of(command, id, selected) else { return };
        self.used.insert(home);
        // Redis before 7.0 can log a script, which may select any database.
        let reachable = 0..if id.runs_script() { DATABASES.into() } else { 0_u64 };
        let named = database_idxs(command, id).into_iter().filter_map(|idx| command.number(idx));
        for other in named.chain(reachable) {
            self.used.insert(other);
            self.links.extend([(home, other), (other, home)]);
        }
    }

    /// Returns the selected databases and those that exchange keys with them.
    pub(super) fn select(&self, args: &CopyArgs) -> anyhow::Result<Databases> {
        let selected = self.used.iter().copied().filter(|it| args.target_database(*it).is_some());
        let (mut open, mut needed) = (Vec::from_iter(selected), BTreeSet::new());
        while let Some(next) = open.pop() {
            if needed.insert(next) {
                open.extend(self.links.range((next, 0)..=(next, u64::MAX)).map(|it| it.1));
            }
        }
        ensure!(
            needed.len() <= DATABASES.into(),
            "the replay needs more than {DATABASES} databases: select fewer with --db, or {}",
            super::REMEDY
        );
        // A database keeps its number where it can, because scripts name it.
        let mut high = needed.range(u64::from(DATABASES)..);
        let source_of = |idx: usize| needed.get(&(idx as u64)).or_else(|| high.next()).copied();
        Ok(Databases(std::array::from_fn(source_of)))
    }
}

impl Databases {
    /// Returns the number on the private node, or `None` if the database is not replayed.
    pub(super) fn staged(&self, source: u64) -> Option<u64> {
        self.0.iter().position(|it| *it == Some(source)).map(|idx| idx as u64)
    }

    pub(super) fn source(&self, staged: u64) -> Option<u64> {
        *self.0.get(usize::try_from(staged).ok()?)?
    }
}

//! A job queue: one list, and a key for each job. Its backlog may grow.

use ringhold_wire::resp::reply::Reply;

use super::integers;
use crate::cluster::combined::connection::{Application, Commands};
use crate::cluster::combined::ledger::Ledger;
use crate::cluster::combined::plan::BACKLOG_LEN_MIN;
use crate::time::Moment;

/// Bytes of a job's value.
pub(in crate::cluster::combined) const JOB_LEN: u64 = 7900;

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) list: String,
    /// The time from which the backlog grows, and the bytes at which it stops.
    pub(super) growth: (Moment, u64),
    /// The time from which it shrinks again.
    pub(super) until: Moment,
}

impl Application for Producer {
    type Request = String;
    const DEPTH: usize = 4;

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<String> {
        let len_max = if (self.growth.0..self.until).contains(&ledger.now) {
            self.growth.1
        } else {
            BACKLOG_LEN_MIN
        };
        if ledger.jobs.len() as u64 * JOB_LEN >= len_max {
            return None;
        }
        let job = ledger.new_key("queue:job:");
        ledger.job_count += 1;
        commands.add(&["MULTI"]);
        commands.add(&["SETRANGE", &job, &(JOB_LEN - 1).to_string(), "x"]);
        commands.add(&["RPUSH", &self.list, &job]);
        commands.add(&["EXEC"]);
        Some(job)
    }

    fn finish(&mut self, job: String, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        ledger.jobs.extend(reply.map(|_| job));
    }
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) list: String,
}

impl Application for Consumer {
    type Request = String;

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<String> {
        let job = ledger.jobs.pop_front()?;
        commands.add(&["MULTI"]);
        commands.add(&["DEL", &job]);
        commands.add(&["LREM", &self.list, "0", &job]);
        commands.add(&["EXEC"]);
        Some(job)
    }

    fn finish(&mut self, job: String, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        let Some(reply) = reply else { return };
        ledger.job_count -= 1;
        match integers(reply)[..] {
            [1, 1] => {}
            [0, _] => ledger.report_loss(&job, "is missing for its consumer"),
            [_, 0] => ledger.report_loss(&self.list, &format!("lacks {job}")),
            _ => ledger.report("twice", &format!("{job} is queued more than once")),
        }
    }
}

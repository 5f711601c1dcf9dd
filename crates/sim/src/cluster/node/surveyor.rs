//! Runs a node's surveys on the simulated network.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_membership::survey::{Finding, REPLY_TIMEOUT, Reply, Survey};
use ringhold_types::time::Instant;

use super::peer_address;
use crate::cluster::deployment::Deployment;
use crate::machine::{ConnId, Input, Output, Outputs};

/// The first id of a survey connection. The member machine counts its own from 0.
const CONN_FIRST: u32 = 1 << 30;

/// Runs one survey at a time.
#[derive(Debug, Default)]
pub(super) struct Surveyor {
    survey: Option<Survey>,
    /// The open queries, each with its deadline and the finding if that passes.
    queries: BTreeMap<ConnId, (Instant, Finding)>,
    findings: Vec<Finding>,
    conn_count: u32,
}

impl Surveyor {
    pub(super) fn start(
        &mut self,
        now: Instant,
        survey: Survey,
        deployment: Option<&Deployment>,
        out: &mut Outputs,
    ) {
        assert!(self.survey.is_none(), "a node runs one survey at a time");
        for target in &survey.targets {
            let addresses = match target.parse() {
                Ok(address) => vec![address],
                Err(_) => deployment.map(|it| it.resolve(target)).unwrap_or_default(),
            };
            let finding = |address, reply| Finding { target: Arc::clone(target), address, reply };
            if addresses.is_empty() {
                self.findings.push(finding(Arc::clone(target), Reply::Unresolved));
            }
            for address in addresses.iter().map(|it| Arc::from(it.to_string())) {
                if !survey.skipped.contains(&address) {
                    let conn = ConnId(CONN_FIRST + self.conn_count);
                    self.conn_count += 1;
                    out.connect(conn, peer_address(&address, deployment));
                    let unresponsive = finding(address, Reply::Unresponsive);
                    self.queries.insert(conn, (now.after(REPLY_TIMEOUT), unresponsive));
                }
            }
        }
        self.survey = Some(survey);
    }

    /// Handles an input. Returns whether it belonged to a survey connection.
    pub(super) fn step(&mut self, now: Instant, input: &Input<'_>, out: &mut Outputs) -> bool {
        let (conn, reply) = match *input {
            Input::Opened(conn) if self.queries.contains_key(&conn) => {
                let request = self.survey.iter().flat_map(|survey| &survey.request);
                request.for_each(|frame| out.send(conn, frame.clone()));
                self.queries.entry(conn).and_modify(|query| query.0 = now.after(REPLY_TIMEOUT));
                return true;
            }
            Input::Refused(conn) => (conn, Reply::Refused),
            Input::Opened(conn) | Input::Closed(conn) => (conn, Reply::Unresponsive),
            Input::Received { conn, bytes } if self.queries.contains_key(&conn) => {
                (conn, Reply::from_frame(bytes).expect("simulated nodes send valid replies"))
            }
            Input::Received { conn, .. } => (conn, Reply::Unresponsive),
            Input::Start
            | Input::Tick
            | Input::Accepted { .. }
            | Input::Synced(_)
            | Input::DiskFailed(_)
            | Input::Contents { .. } => return false,
        };
        if let Some((_, finding)) = self.queries.remove(&conn) {
            out.push(Output::Close(conn));
            self.findings.push(Finding { reply, ..finding });
        }
        (CONN_FIRST..ConnId::ACCEPTED_FROM).contains(&conn.0)
    }

    /// Returns the findings if the survey has ended.
    pub(super) fn take(&mut self, now: Instant, out: &mut Outputs) -> Option<Vec<Finding>> {
        let is_conclusive = self.survey.as_ref()?.may_end_early
            && self.findings.iter().any(|finding| finding.reply.is_conclusive());
        let ended = self.queries.extract_if(.., |_, query| is_conclusive || query.0 <= now);
        for (conn, (_, finding)) in ended {
            out.push(Output::Close(conn));
            self.findings.push(finding);
        }
        self.survey.take_if(|_| self.queries.is_empty())?;
        Some(std::mem::take(&mut self.findings))
    }
}

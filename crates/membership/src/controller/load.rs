//! Load reports to the metadata leader, and the leader's requests for them.
//!
//! A request is an empty report in the opposite direction.

use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::control_message::Control;
use ringhold_types::id::Member;
use ringhold_types::time::Instant;

use super::{Controller, Output};

impl Controller {
    /// Returns whether the leader needs a load report now, ahead of the next periodic one.
    #[must_use]
    pub fn is_load_requested(&self) -> bool {
        self.load_requester.is_some()
    }

    /// Returns the members that are too full for their new replicas, if this one is the leader.
    #[must_use]
    pub fn full_members(&self) -> &[Member] {
        self.leading.as_ref().map_or(&[], |leading| leading.lead.full_members())
    }

    pub(super) fn request_load(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        self.send_or_handle(now, member, Control::Load { report: Box::default() }, out);
    }

    pub(super) fn send_load(
        &mut self,
        now: Instant,
        mut report: Box<LoadReport>,
        out: &mut Vec<Output>,
    ) {
        self.load_requester = None;
        if let Some(leader) = self.leader().filter(|_| self.me.is_some()) {
            let control = match report.protected.take() {
                Some(slots) => Control::ProtectedLoad { report, slots },
                None => Control::Load { report },
            };
            self.send_or_handle(now, leader, control, out);
        }
    }

    pub(super) fn on_load(&mut self, now: Instant, from: Member, report: LoadReport) {
        if report == LoadReport::default() {
            self.load_requester = Some(from);
        } else if let Some(leading) = &mut self.leading {
            leading.lead.on_load_report(now, from, report);
        }
    }
}

//! Handles the requests of other nodes on the metadata leader.

use std::collections::BTreeMap;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::{FailureReport, Suspicions};
use ringhold_cluster::leader::{Leader, LeaderOutput};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::error::ProposeError;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::observers::Committed;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, Instant};

use super::removals::DelayedRemovals;
use super::voter_progress::VoterProgress;
use super::{Controller, Destination, Output, ProbeOutcome, Sender, member_of, reply_to, send};

/// Maximum number of commands waiting to be proposed. Further commands are dropped, and their
/// senders retry.
const COMMANDS_MAX: usize = 1024;
/// Maximum number of metadata heartbeats waiting for the next round while the disk is slow. Further
/// ones get no reply, and their senders retry.
const WAITING_MAX: usize = 4096;
/// Maximum number of read-index rounds waiting for a quorum.
const ROUNDS_MAX: usize = 64;
/// The heartbeat id that marks an alert from the leader. Real ids start at 1.
pub(super) const ALERT_ID: u64 = 0;
/// Interval between log entries in a large cluster, per node. Every node applies every entry.
const ENTRY_INTERVAL_PER_NODE: Duration = Duration::from_micros(500);
/// Maximum interval between log entries. Requests wait this long during a handover.
const ENTRY_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Slack divided by this is added to the intervals between log entries and between Raft ticks.
const SLACK_DIVISOR: u32 = 25;
/// Minimum interval at which a large cluster's leader resends entries to a lagging member.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(250);

/// A member's heartbeat to the metadata leader.
pub(super) struct MetaBeat {
    pub(super) id: u64,
    pub(super) suspicions: Suspicions,
    /// The index of the sender's map.
    pub(super) map_idx: MapIdx,
}

/// State that exists only on the metadata leader.
#[derive(Debug)]
pub(super) struct LeaderState {
    pub(super) lead: Leader,
    /// Metadata heartbeats to acknowledge in the next round.
    waiting: Vec<(Member, u64)>,
    /// Rounds that a quorum has not confirmed yet, with their heartbeats.
    rounds: BTreeMap<u64, Vec<(Member, u64)>>,
    /// Pending registrations for a name whose current holder may be alive. The holder's address is
    /// being probed.
    claims: BTreeMap<Member, NameClaim>,
    pub(super) voters_checked_at: Instant,
    pub(super) progress: VoterProgress,
    removals: DelayedRemovals,
    proposed_at: Instant,
    /// When entries were last resent to each member, within [`CATCH_UP_INTERVAL`].
    caught_up_at: BTreeMap<Member, Instant>,
}

#[derive(Debug)]
struct NameClaim {
    from: Sender,
    nonce: u128,
    /// Whether the claimant has the holder's data directory. The directory lock is released only
    /// when the holder's process has ended.
    has_directory: bool,
    command: Command,
}

impl Controller {
    /// Returns whether no failure handling is in progress: this node suspects no peer and, if it is
    /// the leader, has no pending failure reports, commands or uncommitted entries.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        let is_committed = |log: &MetaLog| log.last_idx() == log.map().idx.0;
        self.reported_suspects.is_empty()
            && self.commands.is_empty()
            && self.leading.as_ref().is_none_or(|leading| !leading.lead.has_pending_report())
            && self.log.as_ref().filter(|log| log.is_leader()).is_none_or(is_committed)
    }

    /// Returns the unresponsive members that await an operator's decision, if this node is the
    /// leader. See [`Leader::undeclared`].
    #[must_use]
    pub fn undeclared(&self) -> &[Member] {
        self.leading.as_ref().map_or(&[], |leading| leading.lead.undeclared())
    }

    /// Returns the members that this node's failure detector suspects.
    #[must_use]
    pub fn suspects(&self, now: Instant) -> Vec<Member> {
        self.heartbeats.suspects(now).collect()
    }

    /// Returns the time for which the leader collects commands into one entry.
    pub(super) fn entry_interval(&self) -> Duration {
        if !self.map.is_large() {
            return Duration::ZERO;
        }
        let count = u32::try_from(self.map.nodes().count()).unwrap_or(u32::MAX);
        (ENTRY_INTERVAL_PER_NODE * count + self.slack() / SLACK_DIVISOR).min(ENTRY_INTERVAL_MAX)
    }

    /// On the leader, sends newly committed entries to the observers. A leader that has not
    /// re-registered yet sends nothing, because members would reject the message. They request the
    /// missing entries later.
    pub(super) fn notify_observers(&self, entries: &[Committed], out: &mut Vec<Output>) {
        let should_send = self.me.is_some() && !entries.is_empty();
        let Some(log) = self.log.as_ref().filter(|log| log.is_leader() && should_send) else {
            return;
        };
        for (node, record) in self.map.nodes() {
            let member = record.member(node);
            let id = RaftId(record.announced.raft_id);
            if record.is_alive && Some(member) != self.me && !log.membership().contains(id) {
                let entries = entries.to_vec();
                send(Destination::Member(member), Control::MapEntries { entries }, out);
            }
        }
    }

    /// Creates or drops the leader state to match the log's leadership.
    pub(super) fn follow_leadership(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(log) = &self.log else { return };
        let term = log.term();
        let leader = log.leader();
        // A leader whose write is pending hears of its successor only from other members.
        let is_deposed = log.is_persisting() && self.leader.is_some_and(|(known, _)| known > term);
        if log.is_established()
            && !is_deposed
            && let Some(me) = self.me
        {
            if self.leading.as_ref().is_none_or(|leading| leading.lead.term() != term) {
                self.leading = Some(LeaderState {
                    lead: Leader::new(now, me, term, self.identity.rebuild_delay)
                        .allowing_stalls(self.identity.stall_allowance),
                    waiting: Vec::new(),
                    rounds: BTreeMap::new(),
                    claims: BTreeMap::new(),
                    voters_checked_at: now,
                    progress: VoterProgress::default(),
                    removals: DelayedRemovals::default(),
                    proposed_at: Instant(0),
                    caught_up_at: BTreeMap::new(),
                });
                // The members of a large cluster ask only a few peers for the leader.
                for member in self.map.members().filter(|it| *it != me && self.map.is_large()) {
                    send(Destination::Member(member), Control::LeaderIs { term, leader: me }, out);
                }
            }
            self.leader = Some((term, me));
            self.caretaker.led_term = Some(term);
            return;
        }
        self.leading = None;
        if let Some(member) =
            leader.and_then(|id| member_of(&self.map, id)).filter(|it| Some(*it) != self.me)
        {
            self.learn_leader(term, member);
        }
    }

    pub(super) fn on_meta_beat(
        &mut self,
        now: Instant,
        member: Member,
        MetaBeat { id, suspicions, map_idx }: MetaBeat,
        out: &mut Vec<Output>,
    ) {
        if self.log_timers.is_stalled(now) && self.map.is_alive(member) {
            self.caretaker.waiting.insert(member.node, (member, id));
        }
        let report_window = self.report_window();
        let Some(leading) = &mut self.leading else {
            if self.leader() != Some(member) {
                self.send_leader(Destination::Member(member), out);
            }
            return;
        };
        let mut lead_out = LeaderOutput::default();
        // A leader without a quorum must not influence what its successor may commit, so it ignores
        // its own suspicions.
        let confirmed_at = self.meta_acked_at.max(leading.lead.elected_at());
        if Some(member) != self.me || now < confirmed_at.after(report_window) {
            leading.lead.on_heartbeat(now, member, suspicions, &self.map, &mut lead_out);
        }
        leading.removals.confirm(member, map_idx);
        if leading.waiting.len() < WAITING_MAX {
            leading.waiting.push((member, id));
        }
        // The entries are usually in flight, and every queued heartbeat would repeat them.
        let is_recent = leading.caught_up_at.contains_key(&member);
        if !is_recent && map_idx < self.map.idx && self.map.is_large() {
            leading.caught_up_at.insert(member, now);
        }
        self.handle_lead_outputs(now, lead_out, out);
        if Some(member) != self.me && !is_recent {
            self.send_map(Destination::Member(member), map_idx, out);
        }
    }

    /// Acknowledges the heartbeats of `round`, after a quorum has confirmed that this node is still
    /// the leader.
    pub(super) fn acknowledge_round(&mut self, now: Instant, round: u64, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        let term = leading.lead.term();
        let beats = leading.rounds.remove(&round).unwrap_or_default();
        let doubted =
            if self.map.is_large() { leading.lead.doubted(now, &self.map) } else { Vec::new() };
        let is_short_of_voters = self.is_short_of_voters(now);
        for (member, id) in self.without_doomed(beats) {
            let raft_id = self.raft_id_of(member);
            let is_voter = raft_id
                .zip(self.log.as_ref())
                .is_some_and(|(id, log)| log.membership().is_voter(id));
            // While a seat is open, any node that stays may have to fill it. This is how members
            // without the log learn that the cluster cannot lose another node yet.
            let is_voter = is_voter || is_short_of_voters && self.map.may_vote(member.node);
            self.send_or_handle(now, member, Control::MetaBeatReply { id, term, is_voter }, out);
            if !doubted.is_empty() {
                let suspicions = Suspicions { suspects: doubted.clone(), relayed: Vec::new() };
                let alert = Control::MetaBeat { id: ALERT_ID, suspicions, map_idx: self.map.idx };
                self.send_or_handle(now, member, alert, out);
            }
        }
    }

    pub(super) fn on_proposal(
        &mut self,
        now: Instant,
        from: Sender,
        command: Command,
        suspect: Option<Member>,
        out: &mut Vec<Output>,
    ) {
        if self.leading.is_none() {
            return self.send_leader(reply_to(from), out);
        }
        match (&command, from) {
            (Command::Register { .. }, _) => self.on_claim(now, from, command, out),
            // A new node ends the removal of its predecessor before it registers.
            (Command::SetNode { node, state: NodeState::Active, .. }, Sender::Unregistered(_)) => {
                if self.has_departed(*node) {
                    self.enqueue_command(command);
                }
            }
            (_, Sender::Unregistered(_) | Sender::Voter(_)) => {
                out.push(Output::ProtocolViolation { from });
            }
            (_, Sender::Member(member)) if command.by().is_some_and(|by| by != member) => {
                out.push(Output::ProtocolViolation { from });
            }
            (Command::DeclareDead { member, term: None }, Sender::Member(by)) => {
                let may_go = |leading: &LeaderState| {
                    leading.lead.may_declare_dead(now, *member, &self.map, by)
                };
                if self.leading.as_ref().is_some_and(may_go) {
                    self.enqueue_command(command);
                }
            }
            (_, Sender::Member(by)) => match suspect {
                Some(suspect) => {
                    let mut lead_out = LeaderOutput::default();
                    if let Some(leading) = &mut self.leading {
                        let lead = &mut leading.lead;
                        lead.report_failure(
                            now,
                            FailureReport { by, suspect },
                            command,
                            &self.map,
                            &mut lead_out,
                        );
                    }
                    self.handle_lead_outputs(now, lead_out, out);
                }
                None => {
                    let admit = |it: &mut LeaderState| it.removals.admit(now, &self.map, command);
                    if let Some(command) = self.leading.as_mut().and_then(admit) {
                        self.enqueue_command(command);
                    }
                }
            },
        }
    }

    pub(super) fn enqueue_command(&mut self, command: Command) {
        if self.commands.len() < COMMANDS_MAX && !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }

    /// Handles a registration. If a possibly live member has the name, probes that member's address
    /// first.
    fn on_claim(&mut self, now: Instant, from: Sender, command: Command, out: &mut Vec<Output>) {
        let Command::Register { name, announced, .. } = &command else { return };
        if announced.is_outdated() {
            return;
        }
        let holder = self.map.node_by_name(name).filter(|(_, record)| record.is_alive);
        let Some((node, record)) = holder else { return self.enqueue_command(command) };
        if record.announced.nonce == announced.nonce {
            // The process is already registered and will see that in the map that it is requesting.
            return;
        }
        let (member, nonce) = (record.member(node), announced.nonce);
        let has_directory = announced.raft_id != 0 && announced.raft_id == record.announced.raft_id;
        let Some(leading) = &mut self.leading else { return };
        leading.lead.note_claim(now, member);
        leading.claims.insert(member, NameClaim { from, nonce, has_directory, command });
        out.push(Output::Probe { member });
    }

    pub(super) fn on_probed(
        &mut self,
        now: Instant,
        member: Member,
        outcome: ProbeOutcome,
        out: &mut Vec<Output>,
    ) {
        let Some(leading) = &mut self.leading else { return };
        let mut lead_out = LeaderOutput::default();
        if outcome == ProbeOutcome::Refused {
            self.exits.note_refusal(member);
            leading.lead.on_connection_refused(member, &mut lead_out);
        }
        if let Some(claim) = leading.claims.remove(&member) {
            let registered = self.map.node(member.node).map(|record| record.announced.nonce);
            match outcome {
                // Behind a firewall the holder may still serve its slots.
                ProbeOutcome::Refused
                    if self.exits.is_proven(member) || self.map.holds_no_slots(member) =>
                {
                    self.enqueue_command(claim.command);
                }
                ProbeOutcome::Replied { nonce } if nonce == claim.nonce => {
                    self.enqueue_command(claim.command);
                }
                ProbeOutcome::Replied { nonce } if Some(nonce) == registered => {
                    send(reply_to(claim.from), Control::NameTaken, out);
                }
                ProbeOutcome::Refused
                | ProbeOutcome::Replied { .. }
                | ProbeOutcome::Unresponsive
                    if claim.has_directory =>
                {
                    self.enqueue_command(claim.command);
                }
                // The holder may still be alive. Its name becomes free only when it is declared
                // dead.
                ProbeOutcome::Refused
                | ProbeOutcome::Replied { .. }
                | ProbeOutcome::Unresponsive => {}
            }
        }
        self.handle_lead_outputs(now, lead_out, out);
    }

    pub(super) fn tick_leading(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(log) = self.log.as_ref().filter(|log| !log.is_persisting()) else { return };
        let slack = self.detection_slack(now);
        let Some(leading) = &mut self.leading else { return };
        leading.lead.set_slack(slack);
        leading.lead.set_proven_exits(self.exits.proven());
        leading.caught_up_at.retain(|_, at| now.since(*at) < CATCH_UP_INTERVAL);
        let map = &self.map;
        let voters =
            || log.membership().voters.iter().filter_map(|id| member_of(map, *id)).collect();
        let mut lead_out = LeaderOutput::default();
        leading.lead.tick(now, map, voters, &mut lead_out);
        lead_out.commands.extend(leading.removals.take_due(now, map, self.pair.slack(now)));
        if !leading.waiting.is_empty() {
            self.round += 1;
            let round = self.round;
            let waiting = std::mem::take(&mut leading.waiting);
            leading.rounds.insert(round, waiting);
            while leading.rounds.len() > ROUNDS_MAX {
                leading.rounds.pop_first();
            }
            self.with_log(now, out, |log, meta| log.read_index(round, meta));
        }
        self.handle_lead_outputs(now, lead_out, out);
        self.maintain_voters(now, out);
    }

    /// Handles the outputs of the leader logic.
    fn handle_lead_outputs(&mut self, now: Instant, lead_out: LeaderOutput, out: &mut Vec<Output>) {
        lead_out.commands.into_iter().for_each(|command| self.enqueue_command(command));
        out.extend(lead_out.probes.into_iter().map(|member| Output::Probe { member }));
        for member in lead_out.report_requests {
            self.request_load(now, member, out);
        }
        for order in lead_out.orders {
            if Some(order.primary) == self.me {
                out.push(Output::Migrate { order });
            } else {
                let (want, batch) = (order.action, order.batch);
                send(
                    Destination::Member(order.primary),
                    Control::MigrationOrder { action: want, batch },
                    out,
                );
            }
        }
        let successor = lead_out.transfer_to.and_then(|member| self.raft_id_of(member));
        if let Some(successor) = successor {
            self.with_log(now, out, |log, meta| {
                if !log.is_persisting() {
                    // This fails while another leadership transfer is in progress, and is retried
                    // on the next tick.
                    let _refused = log.transfer(successor, meta).is_err();
                }
            });
        }
    }

    /// Proposes the queued commands as one entry, once the previous entry has been applied. Waiting
    /// lets duplicate and outdated commands be recognized as no-ops, and batches the commands that
    /// arrive in the meantime.
    pub(super) fn propose_commands(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.commands.is_empty() {
            return;
        }
        let Some(log) = self.log.as_ref().filter(|log| log.is_leader()) else {
            return self.commands.clear();
        };
        if log.is_persisting() || log.last_idx() != log.map().idx.0 {
            return;
        }
        if self.leading.as_ref().is_some_and(|it| now.since(it.proposed_at) < self.entry_interval())
        {
            return;
        }
        let term = log.term();
        let mut commands = std::mem::take(&mut self.commands);
        // Drop commands that would not change the map. Testing one that does copies the slot table,
        // so a large cluster tests only up to the first of those.
        let mut keeps_rest = false;
        commands.retain(|command| {
            let is_kept = keeps_rest || self.map.is_changed_by(term, command);
            keeps_rest = is_kept && self.map.is_large();
            is_kept
        });
        // Only one change of the libraries can win, and the others could make the entry too long.
        let mut has_libraries = false;
        commands.retain(|it| {
            !matches!(it, Command::SetLibraries { .. })
                || !std::mem::replace(&mut has_libraries, true)
        });
        // An older process must be able to decode the entry that registers it.
        let joining = commands.iter().filter_map(|command| {
            let Command::Register { announced, .. } = command else { return None };
            Some(announced.versions.max)
        });
        // One that the map refuses keeps trying, and must not hold up the others.
        let version_max =
            joining.filter(|it| *it >= self.map.feature_version()).min().unwrap_or(u16::MAX);
        commands.retain(|it| {
            it.feature_version() <= version_max
                && self.map.node_below(it.feature_version()).is_none()
        });
        if commands.is_empty() {
            return;
        }
        if let Some(leading) = &mut self.leading {
            leading.proposed_at = now;
        }
        let mut outcome = Ok(());
        self.with_log(now, out, |log, meta| {
            outcome = log.propose(&commands, meta).map(|_| ());
        });
        if let Err(ProposeError::TooLong { .. }) = outcome {
            // Propose the first half now and the second half in the next step.
            let half = commands.len() / 2;
            if half > 0 {
                self.commands = commands[half..].to_vec();
                self.with_log(now, out, |log, meta| {
                    // If this fails too, the senders retry.
                    let _refused = log.propose(&commands[..half], meta).is_err();
                });
            }
        }
    }
}

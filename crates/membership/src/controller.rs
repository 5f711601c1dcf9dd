//! A node's control plane: the cluster map, the metadata log, membership, leases, failover and
//! placement.
//!
//! [`Controller`] takes the current time and one input, and returns what to send, persist and
//! publish. It owns the [`View`] that the node's shards use. [`Output::Publish`] distributes a new
//! view, and [`Input::Applied`] confirms that every shard has applied it. Heartbeats are not
//! answered in between, so the node never grants a lease that a shard's fence does not account for.
//! If a long request holds the shards up ([`Input::Postponed`]), replies name the newest published
//! map instead, which is as safe: the holder of such a lease knows of every change of primary.
//!
//! A *voter* or *learner* holds a replica of the metadata log. An *observer* holds only the map and
//! is sent the committed entries. All three are members once registered.

mod activity;
mod caretaker;
mod exits;
mod heartbeats;
mod joining;
mod leader_duties;
mod leader_tracker;
mod load;
mod log_driver;
mod map_exchange;
mod pace;
mod progress;
mod proposals;
mod recall;
mod removals;
mod surveys;
mod takeover;
#[cfg(test)]
mod tests;
mod voter_progress;
mod voters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use activity::Workers;
use exits::Exits;
use leader_duties::{ALERT_ID, LeaderState, MetaBeat};
use leader_tracker::MetaAck;
use pace::Pace;
use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::busy::Activity;
use ringhold_cluster::failover::detector::{HeartbeatMessage, Heartbeats, LocalStatus};
use ringhold_cluster::failover::monitoring::{Monitoring, Reason};
use ringhold_cluster::failover::neighbors;
use ringhold_cluster::failover::overload::Overload;
use ringhold_cluster::failover::proposer::FailoverProposer;
use ringhold_cluster::leader::MigrationOrder;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::map::{BootstrapParams, FIRST_MEMBER, Map};
use ringhold_cluster::meta::check::Violation;
use ringhold_cluster::meta::disk::Recovered;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::observers::History;
use ringhold_cluster::meta::output::Persist;
use ringhold_cluster::meta::{Durability, MetaLog};
use ringhold_cluster::replication::message::Message;
use ringhold_cluster::replication::{Proposal, Proposals};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant};
use surveys::Surveys;

use crate::Rejoin;
use crate::survey::{Finding, Survey};

/// Interval between retries of leader queries, map requests and registration.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Election delay per rank. When the leader refuses connections, a voter waits this long for each
/// voter ahead of it before it campaigns.
const CAMPAIGN_DELAY_PER_RANK: Duration = Duration::from_millis(20);

/// The identity of this process.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Node name, unique within the cluster.
    pub name: NodeName,
    /// The details that the process registers.
    pub announced: Registration,
    /// Seed for the election timeouts. Equal seeds give identical runs.
    pub seed: u64,
    /// Whether the metadata log is persisted to disk.
    pub durability: Durability,
    /// How long this node, as the leader, postpones a rebuild that would evict entries.
    pub rebuild_delay: Duration,
    /// Time added to the detection of silent and slow peers. It extends no lease.
    pub stall_allowance: Duration,
}

/// The sender of a control message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sender {
    /// A member, as identified by its connection.
    Member(Member),
    /// A Raft peer, which may not be a member yet.
    Voter(RaftId),
    /// An unregistered process, identified by its connection id.
    Unregistered(u64),
}

/// The destination of a control message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// A member.
    Member(Member),
    /// A Raft peer, regardless of which member currently has this id.
    Voter(RaftId),
    /// All seed addresses.
    Seeds,
    /// The unregistered process that sent a request on this connection.
    Unregistered(u64),
}

/// The outcome of probing a member's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The connection was refused.
    Refused,
    /// A process replied with its nonce.
    Replied { nonce: u128 },
    /// No reply arrived in time.
    Unresponsive,
}

/// An input to the [`Controller`].
#[derive(Debug)]
pub enum Input {
    /// A 10 ms timer tick.
    Tick {
        /// Whether this node has almost no memory left for replicas.
        is_low_on_memory: bool,
    },
    /// A control message was received.
    Received { from: Sender, control: Control },
    /// A member sent a replication message, which shows that it is alive.
    Heard { from: Member },
    /// A member has ended its control connection, open since `opened_at`, in order.
    HungUp { member: Member, opened_at: Instant },
    /// A connection to a member was refused: its process is gone, or a firewall rejects it.
    Refused { member: Member },
    /// The process at a member's address closed the connection immediately, so it may be a
    /// different process.
    Rejected { member: Member },
    /// A probe requested by [`Output::Probe`] has finished.
    Probed {
        /// The member whose address was probed.
        member: Member,
        outcome: ProbeOutcome,
    },
    /// The host's clocks have diverged, so earlier time measurements are invalid
    /// (docs/design/replication.md, section 13).
    ClockJumped,
    /// The last [`Output::Persist`] is durable.
    Persisted,
    /// The last [`Output::Persist`] has failed.
    WriteFailed,
    /// Every shard has applied the map with this index.
    Applied { idx: MapIdx },
    /// The shards cannot apply the last view yet. Newer views replace it until they can.
    Postponed,
    /// The state of this node's workers.
    Activity { activity: Activity },
    /// A client of this node wants to stop the long scripts of the other members.
    KillScripts,
    /// Metadata changes proposed by the shards.
    Propose {
        /// The proposals, each with its slots.
        proposals: Proposals,
        /// Index of the map that the proposals are based on.
        as_of: MapIdx,
    },
    /// An operator declares the quorum permanently lost and makes this node the only voter.
    TakeOver,
    /// The survey from [`Output::Survey`] has ended.
    Findings { findings: Vec<Finding> },
    /// The load of this node's slots.
    Load { report: Box<LoadReport> },
    /// An operator command.
    Operate { command: Command },
}

/// An action requested by the [`Controller`].
#[derive(Debug)]
pub enum Output {
    /// Send a control message.
    Send { to: Destination, control: Control },
    /// Send a message along the path of replicated operations.
    SendData { to: Member, message: Message },
    /// Apply this view to every shard, then report [`Input::Applied`].
    Publish { view: Arc<View> },
    /// Pass a migration order from the metadata leader to this node's shards.
    Migrate { order: MigrationOrder },
    /// Probe a member's registered address on a new connection.
    Probe { member: Member },
    /// Send a recall to the registered address of a missing node.
    Recall { node: NodeId },
    /// Run a survey, then report [`Input::Findings`].
    Survey { survey: Survey },
    /// A voter that has restarted but not registered again is at this address.
    VoterMoved { id: RaftId, address: Arc<str> },
    /// See [`Controller::other_cluster`].
    OtherCluster { address: Arc<str> },
    /// The cluster at this address misses this lone, used node, which must stop.
    Displaced { address: Arc<str> },
    /// The quorum was permanently lost, so this node has started a new log with every slot reset.
    RestartedEmpty,
    /// The quorum is permanently lost, and only an operator may accept the consequences.
    QuorumGone,
    /// The process must drop all its state and run discovery again.
    Rejoin { rejoin: Rejoin },
    /// Write and sync the metadata log, then report [`Input::Persisted`].
    Persist { persist: Persist },
    /// The cluster has declared this incarnation dead. The process must drop all its state and
    /// register again.
    Superseded,
    /// Another live process has this node's name, so this process must exit.
    NameTaken,
    /// A running member is too old for this release, so this process must exit.
    Outdated { name: NodeName },
    /// Stop this node's long scripts, at the request of another member.
    KillScripts,
    /// A peer violated the protocol, and its connections must be closed.
    ProtocolViolation { from: Sender },
    /// The metadata log has refused a message.
    LogViolation { violation: Violation },
}

/// The control plane of one node.
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub struct Controller {
    identity: Identity,
    me: Option<Member>,
    log: Option<MetaLog>,
    /// The newest known map, taken from the log or received as an observer.
    map: Arc<Map>,
    /// The entries that led to `map`, if they were received from other nodes.
    history: History,
    view: Arc<View>,
    /// Index of the newest map that every shard has applied.
    applied: MapIdx,
    /// Each member's latest heartbeat that arrived while a view was being applied.
    deferred_beats: BTreeMap<Member, HeartbeatMessage>,
    heartbeats: Heartbeats,
    monitoring: Monitoring,
    overload: Overload,
    progress: progress::Progress,
    workers: Workers,
    pace: Pace,
    started_at: Instant,
    log_ticked_at: Instant,
    log_timers: log_driver::LogTimers,
    caretaker: caretaker::Caretaker,
    map_requested_at: Instant,
    failover: FailoverProposer,
    proposals: BTreeMap<Proposal, Instant>,
    held: proposals::Held,
    leader: Option<(u64, Member)>,
    leader_queried_at: Instant,
    /// The number of leader queries so far, which rotates their recipients.
    query_count: u64,
    meta_id: u64,
    meta_sent: VecDeque<(u64, Instant)>,
    meta_sent_at: Instant,
    /// Send time of the latest metadata heartbeat that the leader acknowledged.
    meta_acked_at: Instant,
    /// How much longer than a heartbeat period those acknowledgments steadily take.
    meta_delay: Duration,
    reported_suspects: BTreeSet<Member>,
    /// The members that this node reaches through a relay.
    relayed: Vec<Member>,
    /// Whether this node is needed as a voter, according to the leader's last reply.
    is_voter: bool,
    /// The leader that has requested a load report, until the report is sent.
    load_requester: Option<Member>,
    leading: Option<LeaderState>,
    /// Number of the last read-index round. A voter never reuses a number.
    round: u64,
    campaign_at: Option<Instant>,
    /// The most recently recalled node.
    last_recalled: NodeId,
    pair: takeover::Pair,
    /// Commands that this leader will propose at the end of the step.
    commands: Vec<Command>,
    is_superseded: bool,
    /// Whether the shards have had protected entries before the map marked this member.
    has_unmarked_entries: bool,
    exits: Exits,
    surveys: Surveys,
}

impl std::fmt::Debug for Controller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Controller")
            .field("me", &self.me)
            .field("idx", &self.map.idx)
            .finish_non_exhaustive()
    }
}

impl Controller {
    /// Bootstraps a single-node cluster. The node immediately leads the metadata log and serves
    /// every slot.
    #[must_use]
    pub(crate) fn bootstrap(
        now: Instant,
        identity: Identity,
        bootstrap: BootstrapParams,
        out: &mut Vec<Output>,
    ) -> Self {
        let map = Map::bootstrap(bootstrap, identity.name.clone(), identity.announced.clone());
        let raft_id = RaftId(identity.announced.raft_id);
        let log = MetaLog::bootstrap(raft_id, identity.seed, identity.durability, map);
        let mut controller = Self::new(now, identity, Some(log));
        controller.me = Some(FIRST_MEMBER);
        controller.start_log(now, out);
        controller
    }

    /// Creates the controller of a node that joins a cluster through its seeds.
    #[must_use]
    pub fn join(now: Instant, identity: Identity) -> Self {
        Self::new(now, identity, None)
    }

    /// Like [`Controller::join`], for a node that already has the cluster's map.
    #[must_use]
    pub(crate) fn join_with_map(now: Instant, identity: Identity, map: Arc<Map>) -> Self {
        Self { map, ..Self::join(now, identity) }
    }

    /// Creates the controller of a voter that restarts from its persisted log. The node registers
    /// again because its cached data is gone.
    #[must_use]
    pub(crate) fn recover(
        now: Instant,
        identity: Identity,
        recovered: &Recovered,
        out: &mut Vec<Output>,
    ) -> Self {
        let log = MetaLog::recover(identity.seed, recovered);
        let mut controller = Self::new(now, identity, Some(log));
        controller.start_log(now, out);
        controller
    }

    fn new(now: Instant, identity: Identity, log: Option<MetaLog>) -> Self {
        let map = Arc::new(Map::unknown());
        let view = View {
            map: Arc::clone(&map),
            me: Member::default(),
            leases: Arc::new(Leases::default()),
        };
        // Start from this process's random nonce, so that rounds of other processes are not
        // mistaken for its own.
        let round = u64::try_from(identity.announced.nonce >> 65).unwrap_or(0);
        Self {
            identity,
            me: None,
            log,
            map,
            history: History::default(),
            view: Arc::new(view),
            applied: MapIdx(0),
            deferred_beats: BTreeMap::new(),
            heartbeats: Heartbeats::new(now),
            monitoring: Monitoring::default(),
            overload: Overload::default(),
            progress: progress::Progress::default(),
            workers: Workers::default(),
            pace: Pace::default(),
            started_at: now,
            log_ticked_at: now,
            log_timers: log_driver::LogTimers::default(),
            caretaker: caretaker::Caretaker::default(),
            map_requested_at: Instant(0),
            failover: FailoverProposer::default(),
            proposals: BTreeMap::new(),
            held: proposals::Held::default(),
            leader: None,
            leader_queried_at: Instant(0),
            query_count: 0,
            meta_id: 0,
            meta_sent: VecDeque::new(),
            meta_sent_at: Instant(0),
            meta_acked_at: Instant(0),
            meta_delay: Duration::ZERO,
            reported_suspects: BTreeSet::new(),
            relayed: Vec::new(),
            is_voter: true,
            load_requester: None,
            leading: None,
            round,
            campaign_at: None,
            last_recalled: NodeId(0),
            pair: takeover::Pair::default(),
            commands: Vec::new(),
            is_superseded: false,
            has_unmarked_entries: false,
            exits: Exits::default(),
            surveys: Surveys::new(now),
        }
    }

    /// Returns this node's member id, or `None` before it is registered.
    #[must_use]
    pub fn me(&self) -> Option<Member> {
        self.me
    }

    /// Returns the newest known map. The shards may briefly use an older one.
    #[must_use]
    pub fn map(&self) -> &Arc<Map> {
        &self.map
    }

    /// Sets the members that this node reaches through a relay. The leader uses them as evidence
    /// when it identifies a faulty node.
    pub(crate) fn set_relayed(&mut self, members: Vec<Member>) {
        self.relayed = members;
    }

    /// Returns the view most recently published to the shards.
    #[must_use]
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns this node's replica of the metadata log, or `None` on an observer.
    #[must_use]
    pub fn log(&self) -> Option<&MetaLog> {
        self.log.as_ref()
    }

    /// Returns the metadata leader, if one is known.
    #[must_use]
    pub fn leader(&self) -> Option<Member> {
        self.leader.map(|(_, member)| member)
    }

    /// Returns the members that this node exchanges heartbeats with, at least on demand.
    #[must_use]
    pub(crate) fn peers(&self) -> BTreeSet<Member> {
        self.monitoring.peers()
    }

    /// Returns whether this node is a voter or may have to replace one, according to the metadata
    /// leader's last reply. The log cannot tell, because a removed voter no longer receives
    /// entries.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.is_voter
    }

    /// Applies one input.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        if self.is_superseded {
            return;
        }
        self.note_input(now, &input);
        match input {
            Input::Tick { is_low_on_memory } => self.tick(now, is_low_on_memory, out),
            Input::Received { from, control } => self.receive(now, from, control, out),
            Input::Heard { from } => self.heartbeats.heard(now, from),
            Input::Refused { member } => self.refused(now, member, out),
            Input::Rejected { member } => self.on_rejected(now, member, out),
            Input::Probed { member, outcome } => self.on_probed(now, member, outcome, out),
            Input::ClockJumped => self.distrust_clock(),
            Input::Persisted => self.on_persisted(now, out),
            Input::WriteFailed => self.log_timers.note_failure(now),
            Input::HungUp { member, opened_at } => self.exits.note_hang_up(member, opened_at),
            Input::Applied { idx } => self.shards_applied(now, idx, out),
            Input::Postponed => {
                self.workers.is_view_postponed = true;
                self.resume_deferred(now, out);
            }
            Input::KillScripts => self.kill_scripts(out),
            Input::Activity { activity } => self.on_activity(now, activity, out),
            Input::Propose { proposals, as_of } => self.propose(now, proposals, as_of, out),
            Input::TakeOver => self.take_over_if_leaderless(now, out),
            Input::Findings { findings } => self.on_findings(now, &findings, out),
            Input::Load { report } => self.send_load(now, report, out),
            Input::Operate { command } => self.propose_to_leader(now, command, None, out),
        }
        self.release_held(now, out);
        self.propose_commands(now, out);
    }

    fn tick(&mut self, now: Instant, is_low_on_memory: bool, out: &mut Vec<Output>) {
        if self.view.leases.is_distrusted() {
            self.distrust_clock();
        }
        self.drop_old_log();
        self.update_pace(now);
        self.send_heartbeats(now, LocalStatus { applied: self.applied, is_low_on_memory }, out);
        self.tick_log(now, out);
        if self.campaign_at.is_some_and(|at| now >= at) {
            self.campaign_at = None;
            if self.log.as_ref().is_some_and(|log| !log.is_persisting()) {
                self.with_log(now, out, MetaLog::campaign);
            }
        }
        match self.me {
            None => self.try_to_register(now, out),
            Some(me) if self.workers.is_stuck() => self.tick_stuck(now, me, out),
            Some(me) => {
                self.send_meta_heartbeat(now, me, out);
                let suspects = self.failed_peers(now);
                let right_until = self.meta_acked_at.after(self.report_window());
                let map = Arc::clone(&self.view.map);
                let failure_reports =
                    self.failover.report_failures(now, me, &map, suspects.into_iter(), right_until);
                for (suspect, command) in failure_reports {
                    let suspect = Some(suspect).filter(|&suspect| map.is_alive(suspect));
                    self.propose_to_leader(now, command, suspect, out);
                }
            }
        }
        self.tick_leading(now, out);
        self.tick_caretaker(now, out);
        self.recall_next(now, out);
        self.exits.forget_dead(&self.map);
        self.survey_if_due(now, out);
    }

    /// Sends a message to a member, or handles it immediately if the member is this node.
    fn send_or_handle(
        &mut self,
        now: Instant,
        to: Member,
        control: Control,
        out: &mut Vec<Output>,
    ) {
        if Some(to) == self.me {
            self.receive(now, Sender::Member(to), control, out);
        } else {
            send(Destination::Member(to), control, out);
        }
    }

    fn receive(&mut self, now: Instant, from: Sender, control: Control, out: &mut Vec<Output>) {
        if let Sender::Member(member) = from {
            if let Some(name) = self.outdated_name(member) {
                return out.push(Output::Outdated { name });
            }
            self.heartbeats.heard(now, member);
            self.exits.note_heard(member);
        }
        match (control, from) {
            // A joining process sees its seeds as unregistered senders. A member accepts these
            // messages only from members.
            (
                Control::LeaderIs { .. } | Control::MapEntries { .. } | Control::MapSnapshot { .. },
                Sender::Unregistered(_),
            ) if self.me.is_some() => out.push(Output::ProtocolViolation { from }),
            (Control::Beat { beat }, Sender::Member(member)) => {
                self.on_beat(now, member, beat, out);
            }
            (Control::MetaBeat { id: ALERT_ID, suspicions, .. }, Sender::Member(_)) => {
                for member in suspicions.suspects {
                    self.watch(now, member, Reason::PeerInDoubt);
                }
            }
            (Control::MetaBeat { id, suspicions, map_idx }, Sender::Member(member)) => {
                self.on_meta_beat(now, member, MetaBeat { id, suspicions, map_idx }, out);
            }
            (Control::MetaBeatReply { id, term, is_voter }, Sender::Member(member)) => {
                self.on_meta_ack(now, member, MetaAck { id, term, is_voter });
            }
            (Control::LeaderQuery, _) => self.send_leader(reply_to(from), out),
            (Control::LeaderIs { term, leader }, _) => self.learn_leader(term, leader),
            (Control::MapRequest { map_idx: have }, _) => self.send_map(reply_to(from), have, out),
            (Control::MapEntries { entries }, _) => self.on_entries(now, from, &entries, out),
            (Control::MapSnapshot { map }, _) => self.on_map(now, map, out),
            (Control::Propose { command, suspect }, _) => {
                self.on_proposal(now, from, command, suspect, out);
            }
            (Control::MigrationOrder { action: want, batch }, Sender::Member(_)) => {
                self.pace.busy_at = now;
                if let Some(primary) = self.me {
                    out.push(Output::Migrate {
                        order: MigrationOrder { primary, action: want, batch },
                    });
                }
            }
            (Control::Raft { .. }, Sender::Voter(id)) if self.shuns_voter(now, id) => {}
            (Control::Raft { message }, Sender::Voter(id)) => {
                self.on_raft(now, id, *message, out);
            }
            (Control::Load { report }, Sender::Member(by)) => self.on_load(now, by, *report),
            (Control::ProtectedLoad { report, slots }, Sender::Member(by)) => {
                self.on_load(now, by, LoadReport { protected: Some(slots), ..*report });
            }
            (Control::Links { report }, Sender::Member(by)) => self.on_link_report(now, by, report),
            (Control::NameTaken, _) => {
                if self.me.is_none() {
                    out.push(Output::NameTaken);
                }
            }
            // The peer is still starting, and the request will be retried.
            (Control::Starting { .. }, _) => {}
            // Only Raft peers may send Raft messages, and only members may send the others.
            (
                Control::Beat { .. }
                | Control::MetaBeat { .. }
                | Control::MetaBeatReply { .. }
                | Control::MigrationOrder { .. }
                | Control::Load { .. }
                | Control::ProtectedLoad { .. }
                | Control::Links { .. }
                | Control::Raft { .. },
                _,
            ) => out.push(Output::ProtocolViolation { from }),
        }
    }

    /// Invalidates all leases. Only heartbeats sent from now on can renew them.
    fn distrust_clock(&mut self) {
        self.heartbeats.discard_outstanding();
        self.meta_sent.clear();
        self.meta_sent_at = Instant(0);
        self.view.leases.distrust();
        self.view.leases.trust();
    }

    fn refused(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        self.exits.note_refusal(member);
        // A member that is heard through a relay is running behind a firewall.
        if self.relayed.contains(&member) && !self.exits.is_proven(member) {
            return;
        }
        self.watch(now, member, Reason::Check);
        self.heartbeats.refused(member);
        // Redirects to this member now wait for its successor.
        self.view.leases.forget_applied(member);
        self.on_probed(now, member, ProbeOutcome::Refused, out);
        if self.leader() != Some(member) {
            return;
        }
        self.leader = None;
        let gone = self.raft_id_of(member);
        let Some(log) = &self.log else { return };
        let mine = log.raft_id();
        if log.membership().is_voter(mine) && log.leader() == gone {
            let voters = log.membership().voters.iter().filter(|id| Some(**id) != gone);
            let rank = voters.take_while(|id| **id != mine).count();
            let rank = u32::try_from(rank).unwrap_or(u32::MAX);
            self.campaign_at = Some(now.after(CAMPAIGN_DELAY_PER_RANK.saturating_mul(rank)));
        }
    }

    fn raft_id_of(&self, member: Member) -> Option<RaftId> {
        let record = self.map.node(member.node)?;
        let is_match = record.incarnation == member.incarnation && record.announced.raft_id != 0;
        is_match.then_some(RaftId(record.announced.raft_id))
    }

    /// Records that the shards have applied map `idx`. If that is the current view, resumes the
    /// deferred work.
    fn shards_applied(&mut self, now: Instant, idx: MapIdx, out: &mut Vec<Output>) {
        self.applied = self.applied.max(idx);
        if self.applied != self.view.map.idx {
            return;
        }
        self.heartbeats.applied(self.applied, &self.view.leases);
        self.workers.is_view_postponed = false;
        self.resume_deferred(now, out);
    }

    /// Returns whether the shards are about to finish applying a view.
    fn is_applying(&self) -> bool {
        self.applied != self.view.map.idx && !self.workers.is_view_postponed
    }

    fn resume_deferred(&mut self, now: Instant, out: &mut Vec<Output>) {
        for (member, beat) in std::mem::take(&mut self.deferred_beats) {
            self.on_beat(now, member, beat, out);
        }
        if self.map.idx > self.view.map.idx {
            self.publish(now, out);
        }
    }

    /// Publishes the newest map to the shards, unless they are still applying the previous one.
    fn publish(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.leader = self.leader.filter(|(_, leader)| !self.is_gone(*leader));
        let Some(me) = self.me.or_else(|| self.find_myself()) else { return };
        self.me = Some(me);
        if !self.map.is_alive(me) {
            self.is_superseded = true;
            return out.push(Output::Superseded);
        }
        if self.is_applying() || self.map.idx == self.view.map.idx {
            return;
        }
        let leases = Arc::new(self.view.leases.for_map(&self.map));
        self.view = Arc::new(View { map: Arc::clone(&self.map), me, leases });
        let (all, permanent) =
            (neighbors::peers(&self.map, me), neighbors::permanent_peers(&self.map, me));
        self.monitoring.set_peers(now, &all, permanent, &mut self.heartbeats);
        self.admit_known_voters();
        if without(Rule::AppliedByShards) {
            self.applied = self.view.map.idx;
        }
        out.push(Output::Publish { view: Arc::clone(&self.view) });
    }

    /// Makes the log accept messages from every node in the map, which may be newer than the log.
    fn admit_known_voters(&mut self) {
        if let Some(log) = &mut self.log {
            let ids: Vec<RaftId> =
                self.map.nodes().map(|(_, record)| RaftId(record.announced.raft_id)).collect();
            log.admit(&ids);
        }
    }

    /// Finds this process in the map by its name and nonce.
    fn find_myself(&self) -> Option<Member> {
        let (node, record) = self.map.node_by_name(&self.identity.name)?;
        let is_me = record.announced.nonce == self.identity.announced.nonce;
        is_me.then(|| record.member(node))
    }
}

fn send(to: Destination, control: Control, out: &mut Vec<Output>) {
    out.push(Output::Send { to, control });
}

fn reply_to(from: Sender) -> Destination {
    match from {
        Sender::Member(member) => Destination::Member(member),
        Sender::Voter(id) => Destination::Voter(id),
        Sender::Unregistered(connection) => Destination::Unregistered(connection),
    }
}

/// Returns the live member that has this Raft id.
fn member_of(map: &Map, id: RaftId) -> Option<Member> {
    let mut nodes = map.nodes();
    let found = nodes.find(|(_, record)| record.is_alive && record.announced.raft_id == id.0);
    found.map(|(node, record)| record.member(node))
}

/// Returns the latest incarnation of `name` in the map, or 0 if the name is unknown.
fn last_incarnation(map: &Map, name: &NodeName) -> Incarnation {
    map.node_by_name(name).map_or(Incarnation(0), |(_, record)| record.incarnation)
}

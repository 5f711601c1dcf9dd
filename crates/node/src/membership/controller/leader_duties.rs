//! Drives this node's replica of the metadata log and, on the leader, handles requests from other
//! nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::Suspicions;
use ringhold_cluster::failover::proposer::RIGHT;
use ringhold_cluster::leader::{Lead, LeadOut};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::meta::MetaLog;
use ringhold_cluster::meta::check::Violation;
use ringhold_cluster::meta::error::ProposeError;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::meta::message::MetaMessage;
use ringhold_cluster::meta::observers::Committed;
use ringhold_cluster::meta::output::MetaOut;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Instant;

use super::{Controller, Dialled, Output, Sender, To, member_of, reply_to, send};

/// Maximum number of commands waiting to be proposed. Further commands are dropped, and their
/// senders retry.
const COMMANDS_MAX: usize = 1024;
/// Maximum number of metadata heartbeats waiting for the next round while the disk is slow. Further
/// ones get no reply, and their senders retry.
const WAITING_MAX: usize = 4096;
/// Maximum number of read-index rounds waiting for a quorum.
const ROUNDS_MAX: usize = 64;

/// State that exists only on the metadata leader.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) lead: Lead,
    /// Metadata heartbeats to acknowledge in the next round.
    waiting: Vec<(Member, u64)>,
    /// Rounds that a quorum has not confirmed yet, with their heartbeats.
    rounds: BTreeMap<u64, Vec<(Member, u64)>>,
    /// Pending registrations for a name whose current holder may be alive. The holder's address is
    /// being probed.
    claims: BTreeMap<Member, Claim>,
    pub(super) voters_looked_at: Instant,
}

#[derive(Debug)]
struct Claim {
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
    pub fn is_calm(&self) -> bool {
        let is_committed = |log: &MetaLog| log.last_idx() == log.map().idx.0;
        self.told_suspects.is_empty()
            && self.commands.is_empty()
            && self.leading.as_ref().is_none_or(|leading| !leading.lead.is_judging())
            && self.log.as_ref().filter(|log| log.is_leader()).is_none_or(is_committed)
    }

    /// Returns the unresponsive members that await an operator's decision, if this node is the
    /// leader. See [`Lead::undeclared`].
    #[must_use]
    pub fn undeclared(&self) -> &[Member] {
        self.leading.as_ref().map_or(&[], |leading| leading.lead.undeclared())
    }

    /// Processes the log's initial outputs and starts an election.
    pub(super) fn start_log(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.with_log(now, out, |log, meta| log.ready(meta));
        if self.log.as_ref().is_some_and(|log| !log.is_persisting()) {
            self.with_log(now, out, MetaLog::campaign);
        }
    }

    /// Steps the metadata log and handles its outputs.
    pub(super) fn with_log(
        &mut self,
        now: Instant,
        out: &mut Vec<Output>,
        step: impl FnOnce(&mut MetaLog, &mut MetaOut),
    ) {
        let Some(log) = &mut self.log else { return };
        let mut meta = MetaOut::default();
        step(log, &mut meta);
        for (to, message) in meta.send {
            let message = Box::new(message);
            send(To::Voter(to), Control::Raft { message }, out);
        }
        out.extend(meta.persist.map(|persist| Output::Persist { persist }));
        if let Some(log) = self.log.as_ref().filter(|log| log.map().idx > self.map.idx) {
            self.map = Arc::clone(log.map());
            self.history.clear();
            let entries: Vec<Committed> =
                meta.applied.into_iter().map(|applied| applied.committed).collect();
            self.tell_observers(&entries, out);
            self.publish(now, out);
        }
        self.follow_leadership(now);
        for read in meta.reads {
            self.answer_round(now, read.context, out);
        }
    }

    /// On the leader, sends newly committed entries to the observers. A leader that has not
    /// re-registered yet sends nothing, because members would reject the message. They request the
    /// missing entries later.
    fn tell_observers(&self, entries: &[Committed], out: &mut Vec<Output>) {
        let is_told = self.me.is_some() && !entries.is_empty();
        let Some(log) = self.log.as_ref().filter(|log| log.is_leader() && is_told) else {
            return;
        };
        for (node, record) in self.map.nodes() {
            let member = record.member(node);
            let id = RaftId(record.announced.raft_id);
            if record.is_alive && Some(member) != self.me && !log.membership().contains(id) {
                let entries = entries.to_vec();
                send(To::Member(member), Control::MapEntries { entries }, out);
            }
        }
    }

    /// Creates or drops the leader state to match the log's leadership.
    fn follow_leadership(&mut self, now: Instant) {
        let Some(log) = &self.log else { return };
        let term = log.term();
        let leader = log.leader();
        if log.is_established()
            && let Some(me) = self.me
        {
            if self.leading.as_ref().is_none_or(|leading| leading.lead.term() != term) {
                self.leading = Some(Leading {
                    lead: Lead::new(now, me, term),
                    waiting: Vec::new(),
                    rounds: BTreeMap::new(),
                    claims: BTreeMap::new(),
                    voters_looked_at: now,
                });
            }
            self.leader = Some((term, me));
            return;
        }
        self.leading = None;
        if let Some(member) =
            leader.and_then(|id| member_of(&self.map, id)).filter(|it| Some(*it) != self.me)
        {
            self.learn_leader(term, member);
        }
    }

    pub(super) fn on_raft(
        &mut self,
        now: Instant,
        id: RaftId,
        message: MetaMessage,
        out: &mut Vec<Output>,
    ) {
        let from = Sender::Voter(id);
        if self.log.is_none() {
            self.begin_log();
        }
        let is_busy = self.log.as_ref().is_none_or(MetaLog::is_persisting);
        if is_busy {
            // Dropping the message is safe because Raft retransmits.
            return;
        }
        let mut is_violated = false;
        self.with_log(now, out, |log, meta| {
            let refused = log.step(id, message, meta).err();
            // A removed or newly added voter may send messages before both sides have learned of
            // the change.
            is_violated = refused.is_some_and(|rule| !matches!(rule, Violation::NotMember { .. }));
        });
        if is_violated {
            out.push(Output::Misbehaved { from });
        }
    }

    /// Creates an empty log, because the leader has added this node as a learner.
    fn begin_log(&mut self) {
        let mine = RaftId(self.identity.announced.raft_id);
        if mine.0 == 0 || self.me.is_none() {
            return;
        }
        let mut log = MetaLog::join(mine, self.identity.seed, self.identity.durability);
        let ids: Vec<RaftId> =
            self.map.nodes().map(|(_, record)| RaftId(record.announced.raft_id)).collect();
        log.admit(&ids);
        self.log = Some(log);
    }

    pub(super) fn on_meta_beat(
        &mut self,
        now: Instant,
        (member, id): (Member, u64),
        (unheard, have): (Suspicions, MapIdx),
        out: &mut Vec<Output>,
    ) {
        let Some(leading) = &mut self.leading else {
            if self.leader() != Some(member) {
                self.say_leader(To::Member(member), out);
            }
            return;
        };
        let mut led = LeadOut::default();
        // A leader without a quorum must not influence what its successor may commit, so it ignores
        // its own suspicions.
        let confirmed_at = self.meta_answered.max(leading.lead.elected_at());
        if Some(member) != self.me || now < confirmed_at.after(RIGHT) {
            leading.lead.hear(now, (member, unheard), &self.map, &mut led);
        }
        if leading.waiting.len() < WAITING_MAX {
            leading.waiting.push((member, id));
        }
        self.carry_out(now, led, out);
        if Some(member) != self.me {
            self.send_map(To::Member(member), have, out);
        }
    }

    /// Acknowledges the heartbeats of `round`, after a quorum has confirmed that this node is still
    /// the leader.
    fn answer_round(&mut self, now: Instant, round: u64, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        let term = leading.lead.term();
        for (member, id) in leading.rounds.remove(&round).unwrap_or_default() {
            let raft_id = self.raft_id_of(member);
            let is_voter = raft_id
                .zip(self.log.as_ref())
                .is_some_and(|(id, log)| log.membership().is_voter(id));
            self.send_or_take(now, member, Control::MetaAnswer { id, term, is_voter }, out);
        }
    }

    pub(super) fn on_proposal(
        &mut self,
        now: Instant,
        from: Sender,
        (command, accused): (Command, Option<Member>),
        out: &mut Vec<Output>,
    ) {
        if self.leading.is_none() {
            return self.say_leader(reply_to(from), out);
        }
        match (&command, from) {
            (Command::Register { .. }, _) => self.on_claim(now, from, command, out),
            (_, Sender::Stranger(_) | Sender::Voter(_)) => out.push(Output::Misbehaved { from }),
            (_, Sender::Member(member)) if command.by().is_some_and(|by| by != member) => {
                out.push(Output::Misbehaved { from });
            }
            (Command::DeclareDead { member, term: None }, Sender::Member(by)) => {
                let may_go = |leading: &Leading| leading.lead.may_go(now, (by, *member), &self.map);
                if self.leading.as_ref().is_some_and(may_go) {
                    self.keep_command(command);
                }
            }
            (_, Sender::Member(by)) => match accused {
                Some(accused) => {
                    let mut led = LeadOut::default();
                    if let Some(leading) = &mut self.leading {
                        let lead = &mut leading.lead;
                        lead.accuse(now, (by, accused), command, (&self.map, &mut led));
                    }
                    self.carry_out(now, led, out);
                }
                None => self.keep_command(command),
            },
        }
    }

    pub(super) fn keep_command(&mut self, command: Command) {
        if self.commands.len() < COMMANDS_MAX && !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }

    /// Handles a registration. If a possibly live member has the name, probes that member's address
    /// first.
    fn on_claim(&mut self, now: Instant, from: Sender, command: Command, out: &mut Vec<Output>) {
        let Command::Register { name, announced, .. } = &command else { return };
        let holder = self.map.named(name).filter(|(_, record)| record.is_alive);
        let Some((node, record)) = holder else { return self.keep_command(command) };
        if record.announced.nonce == announced.nonce {
            // The process is already registered and will see that in the map that it is requesting.
            return;
        }
        let (member, nonce) = (record.member(node), announced.nonce);
        let has_directory = announced.raft_id != 0 && announced.raft_id == record.announced.raft_id;
        let Some(leading) = &mut self.leading else { return };
        leading.lead.note_claim(now, member);
        leading.claims.insert(member, Claim { from, nonce, has_directory, command });
        out.push(Output::Dial { member });
    }

    pub(super) fn dialled(
        &mut self,
        now: Instant,
        member: Member,
        outcome: Dialled,
        out: &mut Vec<Output>,
    ) {
        let Some(leading) = &mut self.leading else { return };
        let mut led = LeadOut::default();
        if outcome == Dialled::Refused {
            leading.lead.refused(member, &mut led);
        }
        if let Some(claim) = leading.claims.remove(&member) {
            let registered = self.map.node(member.node).map(|record| record.announced.nonce);
            match outcome {
                Dialled::Refused => self.keep_command(claim.command),
                Dialled::Answered { nonce } if nonce == claim.nonce => {
                    self.keep_command(claim.command);
                }
                Dialled::Answered { nonce } if Some(nonce) == registered => {
                    send(reply_to(claim.from), Control::NameTaken, out);
                }
                Dialled::Answered { .. } | Dialled::Silent if claim.has_directory => {
                    self.keep_command(claim.command);
                }
                // The holder may still be alive. Its name becomes free only when it is declared
                // dead.
                Dialled::Answered { .. } | Dialled::Silent => {}
            }
        }
        self.carry_out(now, led, out);
    }

    pub(super) fn tick_leading(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(log) = self.log.as_ref().filter(|log| !log.is_persisting()) else { return };
        let Some(leading) = &mut self.leading else { return };
        let map = &self.map;
        let voters =
            || log.membership().voters.iter().filter_map(|id| member_of(map, *id)).collect();
        let mut led = LeadOut::default();
        leading.lead.tick(now, map, voters, &mut led);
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
        self.carry_out(now, led, out);
        self.look_after_voters(now, out);
    }

    /// Handles the outputs of the leader logic.
    fn carry_out(&mut self, now: Instant, led: LeadOut, out: &mut Vec<Output>) {
        led.commands.into_iter().for_each(|command| self.keep_command(command));
        out.extend(led.dials.into_iter().map(|member| Output::Dial { member }));
        for wish in led.wishes {
            if Some(wish.primary) == self.me {
                out.push(Output::Wish { wish });
            } else {
                let (want, batch) = (wish.want, wish.batch);
                send(To::Member(wish.primary), Control::Wish { want, batch }, out);
            }
        }
        let heir = led.abdicates_to.and_then(|member| self.raft_id_of(member));
        if let Some(heir) = heir {
            self.with_log(now, out, |log, meta| {
                if !log.is_persisting() {
                    // This fails while another leadership transfer is in progress, and is retried
                    // on the next tick.
                    let _refused = log.transfer(heir, meta).is_err();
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
        let term = log.term();
        let mut commands = std::mem::take(&mut self.commands);
        // Drop commands that would not change the map.
        commands.retain(|command| self.map.is_changed_by(term, command));
        if commands.is_empty() {
            return;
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

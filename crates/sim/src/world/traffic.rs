//! Connection traffic: connecting, sending frames, closing, resets and timeouts.

use std::ops::Range;

use ringhold_types::time::Duration;

use crate::host::{Delivery, HostKind};
use crate::machine::{Address, ConnId, Framing, HostId};
use crate::network::{ConnHandle, Item, Phase, RETRANSMIT_MAX, Side};
use crate::time::{Moment, nanos};
use crate::world::{Event, World};

/// The times after a silent reset at which a client sends TCP keepalive probes, in seconds.
const KEEPALIVE_SECONDS: [u64; 3] = [10, 15, 20];

impl World {
    /// Cuts the link from one host to another. Nothing arrives until every cut of the link is
    /// healed.
    pub(crate) fn cut(&mut self, from: HostId, to: HostId) {
        self.note(|| format!("cut {from} to {to}"));
        self.network.cut(from, to);
        self.cuts.insert(self.now);
    }

    /// Returns how often a link has been cut in `period`.
    pub(crate) fn cut_count(&self, period: Range<Moment>) -> usize {
        self.cuts.range(period).count()
    }

    /// Removes one cut from a link. Once none is left, waiting data is retransmitted.
    pub(crate) fn heal(&mut self, from: HostId, to: HostId) {
        self.note(|| format!("heal {from} to {to}"));
        self.network.heal(from, to);
        for handle in self.network.between(from, to) {
            self.schedule_retransmit(handle);
        }
    }

    /// Sets the extra delay of every frame from one host to another.
    pub(crate) fn slow(&mut self, from: HostId, to: HostId, by: Duration) {
        self.note(|| format!("slow {from} to {to} by {by:?}"));
        self.network.slow(from, to, by);
    }

    /// Like [`Self::slow`], for a delay that is no fault and outlasts all faults.
    pub(crate) fn set_distance(&mut self, from: HostId, to: HostId, delay: Duration) {
        self.network.set_distance(from, to, delay);
    }

    /// Makes the link from one host to another lose large packets, or ends that.
    pub(crate) fn limit_frames(&mut self, from: HostId, to: HostId, len_max: Option<usize>) {
        self.note(|| format!("limit frames from {from} to {to} to {len_max:?}"));
        self.network.limit_frames(from, to, len_max);
        for handle in self.network.between(from, to) {
            self.schedule_retransmit(handle);
        }
    }

    /// Makes firewalls reject exactly these connections, each given by its dialer and its target.
    pub(crate) fn set_firewalls(&mut self, rejected: &[(HostId, HostId)]) {
        self.note(|| format!("firewalls reject {rejected:?}"));
        self.network.firewalls = rejected.iter().copied().collect();
    }

    /// Makes a node read zero bytes before a connection from another node ends in order.
    pub(crate) fn report_hang_ups(&mut self) {
        self.network.reports_hang_ups = true;
    }

    /// Returns whether the other end learns of it if `side` ends a connection in order.
    pub(super) fn reports_hang_up(&mut self, handle: ConnHandle, side: Side) -> bool {
        let dialer = self.network.get(handle).map(|it| it.end(Side::Dialer).host);
        self.network.reports_hang_ups
            && side == Side::Dialer
            && dialer.is_some_and(|it| self.host(it).kind() == HostKind::Node)
    }

    /// Resets the connections between two hosts.
    ///
    /// Each end is notified at a different time. For one connection in four only one end is
    /// notified, as can happen with a middlebox. A client then finds out by its keepalive probes.
    pub(crate) fn reset_between(&mut self, one: HostId, other: HostId) {
        self.note(|| format!("reset {one} and {other}"));
        for handle in self.network.between(one, other) {
            let (resets_dialer, resets_acceptor) = match self.network.prng.below(8) {
                0 => (true, false),
                1 => (false, true),
                _ => (true, true),
            };
            if resets_dialer {
                self.reset_end(handle, Side::Dialer);
            } else if [one, other].iter().any(|it| self.host(*it).kind() == HostKind::Client) {
                for seconds in KEEPALIVE_SECONDS {
                    let at = self.now.after(Duration::from_secs(seconds));
                    self.queue.push(at, Event::Reset { handle, to: Side::Dialer });
                }
            }
            if resets_acceptor {
                self.reset_end(handle, Side::Acceptor);
            }
        }
    }

    /// Sets the loss, duplication and reordering rates of all datagram ports, per mille.
    pub(crate) fn set_datagram_faults(&mut self, per_mille: [u64; 3]) {
        let [loss, double, reorder] = per_mille;
        let profile = &mut self.network.profile;
        profile.loss_per_mille = loss;
        profile.duplicate_per_mille = double;
        profile.reorder_per_mille = reorder;
    }

    /// Simulates the loss of `per_mille` of all frames, until called again with 0.
    ///
    /// A lost frame is retransmitted within [`RETRANSMIT_MAX`]. Later frames on its connection wait
    /// for it, while other connections overtake it.
    pub(crate) fn lose_segments(&mut self, per_mille: u64) {
        self.note(|| format!("{per_mille} of 1000 segments are lost"));
        let (profile, normal) = (&mut self.network.profile, self.profile.network);
        profile.spike_per_mille = normal.spike_per_mille.max(per_mille);
        profile.spike_max = if per_mille > 0 { RETRANSMIT_MAX } else { normal.spike_max };
    }

    pub(super) fn dial(&mut self, host: HostId, conn: ConnId, address: Address) {
        assert!(
            conn.0 < ConnId::ACCEPTED_FROM,
            "the connection ID is in the range reserved for accepted connections"
        );
        assert!(address.host.idx() < self.hosts.len(), "the address names an unknown host");
        let handle = self.network.dial(host, conn, address.host);
        let before = self.hosts[host.idx()].conns.insert(conn, (handle, Side::Dialer));
        assert!(before.is_none(), "the connection ID is already in use");
        let at = Moment(self.now.0 + self.network.delay(host, address.host));
        self.queue.push(at, Event::DialArrives { handle, port: address.port });
        let timeout = self.network.profile.dial_timeout;
        self.queue.push(self.now.after(timeout), Event::DialTimeout { handle });
    }

    /// Handles a connection attempt at the target host, where it is accepted, refused or dropped.
    pub(super) fn dial_arrives(&mut self, handle: ConnHandle, port: u16) {
        let Some(connection) = self.network.get(handle) else { return };
        let (from, to) = connection.hosts_from(Side::Dialer);
        if self.network.is_cut(from, to) || !self.host(to).is_up {
            return; // the dialer will time out
        }
        let host = &mut self.hosts[to.idx()];
        let framing = host.machine.as_ref().and_then(|_| host.framing_of(port));
        let Some(framing) = framing.filter(|_| !self.network.firewalls.contains(&(from, to)))
        else {
            self.enqueue(handle, Side::Acceptor, Item::Refused);
            self.network.close(handle, Side::Acceptor);
            return;
        };
        let conn = ConnId(ConnId::ACCEPTED_FROM + host.accepted_next);
        host.accepted_next += 1;
        host.conns.insert(conn, (handle, Side::Acceptor));
        let connection = self.network.get(handle).expect("the connection was looked up above");
        connection.framing = framing;
        connection.end(Side::Acceptor).conn = conn;
        connection.end(Side::Acceptor).phase = Phase::Open;
        self.enqueue(handle, Side::Acceptor, Item::Accepted);
        self.deliver(to, Delivery::Accepted { conn, port, from });
    }

    pub(super) fn dial_timed_out(&mut self, handle: ConnHandle) {
        let Some(connection) = self.network.get(handle) else { return };
        if connection.end(Side::Dialer).phase == Phase::Dialing {
            let is_handled = connection.end(Side::Acceptor).phase != Phase::Dialing;
            self.end_closed(handle, Side::Dialer);
            if !is_handled {
                self.network.close(handle, Side::Acceptor);
            }
        }
    }

    pub(super) fn send(&mut self, host: HostId, conn: ConnId, bytes: Vec<u8>) {
        let Some(&(handle, side)) = self.hosts[host.idx()].conns.get(&conn) else { return };
        let connection = self.network.get(handle).expect("a connection held by a process exists");
        assert!(
            connection.end(side).phase == Phase::Open,
            "cannot send before the connection is open"
        );
        self.counts.frames += 1;
        match connection.framing {
            Framing::Frames => self.enqueue(handle, side, Item::Bytes(bytes)),
            Framing::Stream => self.send_stream(handle, side, bytes),
            Framing::Datagrams => self.send_datagram(handle, side, bytes),
        }
    }

    fn send_stream(&mut self, handle: ConnHandle, side: Side, mut bytes: Vec<u8>) {
        let profile = self.network.profile;
        if bytes.len() > 1 && self.network.prng.chance(profile.split_per_mille, 1000) {
            let at = 1 + self.network.prng.below(bytes.len() as u64 - 1);
            let rest = bytes.split_off(usize::try_from(at).unwrap_or(1));
            self.enqueue(handle, side, Item::Bytes(bytes));
            bytes = rest;
        }
        self.enqueue(handle, side, Item::Bytes(bytes));
    }

    fn send_datagram(&mut self, handle: ConnHandle, side: Side, bytes: Vec<u8>) {
        let profile = self.network.profile;
        let prng = &mut self.network.prng;
        if prng.chance(profile.loss_per_mille, 1000) {
            self.outputs.recycle(bytes);
            self.coverage.count("net.lost");
            return;
        }
        if prng.chance(profile.duplicate_per_mille, 1000) {
            self.coverage.count("net.doubled");
            self.enqueue(handle, side, Item::Bytes(bytes.clone()));
        }
        if self.network.prng.chance(profile.reorder_per_mille, 1000) {
            self.coverage.count("net.reordered");
            let Some(connection) = self.network.get(handle) else { return };
            let (from, to) = connection.hosts_from(side);
            let late = self.network.delay(from, to) + self.network.delay(from, to);
            let event = Event::Datagram { handle, to: side.other(), bytes };
            self.queue.push(Moment(self.now.0 + late), event);
            return;
        }
        self.enqueue(handle, side, Item::Bytes(bytes));
    }

    /// Sends an item on the lane that starts at `from`.
    pub(super) fn enqueue(&mut self, handle: ConnHandle, from: Side, item: Item) {
        let Some(connection) = self.network.get(handle) else { return };
        let hosts = connection.hosts_from(from);
        let delay = self.network.delay(hosts.0, hosts.1);
        let Some(connection) = self.network.get(handle) else { return };
        let lane = connection.lane_from(from);
        let at = lane.last_arrival.max(Moment(self.now.0 + delay));
        lane.last_arrival = at;
        self.queue.push(at, Event::Arrives { handle, to: from.other(), item });
    }

    /// Handles an item at the end of its lane: delivers it, or holds it if the path is blocked.
    pub(super) fn arrive(&mut self, handle: ConnHandle, to: Side, item: Item) {
        let Some(connection) = self.network.get(handle) else { return };
        let from = to.other();
        let (sender, receiver) = connection.hosts_from(from);
        let lane = connection.lane_from(from);
        if lane.has_gap {
            return;
        }
        let has_waiting = !lane.waiting.is_empty();
        let dialed = connection.hosts_from(Side::Dialer);
        if self.network.firewalls.contains(&dialed) && !matches!(item, Item::Refused) {
            self.network.get(handle).into_iter().for_each(|it| it.lane_from(from).has_gap = true);
            return self.reset_end(handle, from);
        }
        let is_passable = !self.network.is_cut(sender, receiver) && self.host(receiver).is_up;
        if has_waiting || !is_passable || self.network.is_too_long(sender, receiver, &item) {
            self.start_ack_timeout(handle, from);
            if let Some(connection) = self.network.get(handle) {
                connection.lane_from(from).waiting.push_back(item);
            }
            return;
        }
        if self.network.is_cut(receiver, sender) {
            self.start_ack_timeout(handle, from); // the item arrives, but its ack is lost
        }
        self.receive(handle, to, item);
    }

    pub(super) fn datagram_arrives(&mut self, handle: ConnHandle, to: Side, bytes: Vec<u8>) {
        let Some(connection) = self.network.get(handle) else { return };
        let (sender, receiver) = connection.hosts_from(to.other());
        let is_open = connection.end(to).phase == Phase::Open;
        if is_open && !self.network.is_cut(sender, receiver) && self.host(receiver).is_up {
            self.receive(handle, to, Item::Bytes(bytes));
        }
    }

    fn receive(&mut self, handle: ConnHandle, to: Side, item: Item) {
        let Some(connection) = self.network.get(handle) else { return };
        let end = *connection.end(to);
        match (item, end.phase) {
            (Item::Accepted, Phase::Dialing) => {
                connection.end(to).phase = Phase::Open;
                self.deliver(end.host, Delivery::Opened(end.conn));
            }
            (Item::Refused, Phase::Dialing) => {
                self.hosts[end.host.idx()].conns.remove(&end.conn);
                self.network.close(handle, to);
                self.deliver(end.host, Delivery::Refused(end.conn));
            }
            (Item::Bytes(bytes), Phase::Open) => {
                self.deliver(end.host, Delivery::Received { conn: end.conn, bytes });
            }
            (Item::End, Phase::Open) => {
                if self.reports_hang_up(handle, to.other()) {
                    self.deliver(
                        end.host,
                        Delivery::Received { conn: end.conn, bytes: Vec::new() },
                    );
                }
                self.end_closed(handle, to);
            }
            // This end is not open, so its kernel responds with a reset.
            (Item::Accepted | Item::Refused | Item::Bytes(_) | Item::End, _) => {
                self.reset_end(handle, to.other());
            }
        }
    }

    /// Sends a reset to one end. It is lost if the link is cut or the host is down on arrival.
    pub(super) fn reset_end(&mut self, handle: ConnHandle, to: Side) {
        let Some(connection) = self.network.get(handle) else { return };
        let (from, host) = connection.hosts_from(to.other());
        let at = Moment(self.now.0 + self.network.delay(from, host));
        self.queue.push(at, Event::Reset { handle, to });
    }

    pub(super) fn reset_arrives(&mut self, handle: ConnHandle, to: Side) {
        let Some(connection) = self.network.get(handle) else { return };
        let (from, host) = connection.hosts_from(to.other());
        let is_open = connection.end(to).phase != Phase::Closed;
        if is_open && !self.network.is_cut(from, host) && self.host(host).is_up {
            self.end_closed(handle, to);
        }
    }

    /// Closes one end in the kernel and notifies its process.
    fn end_closed(&mut self, handle: ConnHandle, side: Side) {
        let Some(connection) = self.network.get(handle) else { return };
        let end = *connection.end(side);
        self.network.close(handle, side);
        if (side, end.phase) == (Side::Acceptor, Phase::Dialing) {
            // The connection was never accepted, so it has no ID and no process to notify.
            return;
        }
        self.hosts[end.host.idx()].conns.remove(&end.conn);
        self.deliver(end.host, Delivery::Closed(end.conn));
    }

    /// Closes a connection at the request of a machine.
    pub(super) fn close(&mut self, host: HostId, conn: ConnId) {
        let one = &mut self.hosts[host.idx()];
        one.queued_inputs.retain(|delivery| delivery.conn() != Some(conn));
        if let Some((handle, side)) = one.conns.remove(&conn) {
            self.enqueue(handle, side, Item::End);
            self.network.close(handle, side);
        }
    }

    /// Starts the sender's acknowledgment timeout, unless it is already running.
    fn start_ack_timeout(&mut self, handle: ConnHandle, from: Side) {
        let now = self.now;
        let stall_max = self.network.profile.stall_max;
        let Some(connection) = self.network.get(handle) else { return };
        let lane = connection.lane_from(from);
        if lane.unacked_since.is_none() {
            lane.unacked_since = Some(now);
            self.queue.push(now.after(stall_max), Event::AckTimeout { handle, from });
        }
    }

    /// Cancels the sender's acknowledgment timeout.
    fn cancel_ack_timeout(&mut self, handle: ConnHandle, from: Side) {
        if let Some(connection) = self.network.get(handle) {
            connection.lane_from(from).unacked_since = None;
        }
    }

    pub(super) fn check_ack_timeout(&mut self, handle: ConnHandle, from: Side) {
        let now = self.now;
        let stall_max = self.network.profile.stall_max;
        let Some(connection) = self.network.get(handle) else { return };
        let lane = connection.lane_from(from);
        if lane.unacked_since.is_none_or(|since| now.since(since) < stall_max) {
            return;
        }
        lane.waiting.clear();
        lane.has_gap = true;
        if connection.end(from).phase != Phase::Closed {
            self.coverage.count("net.given-up");
            self.end_closed(handle, from);
        }
    }

    /// Schedules the retransmission of waiting items after a link heals or a host comes back.
    pub(super) fn schedule_retransmit(&mut self, handle: ConnHandle) {
        for from in [Side::Dialer, Side::Acceptor] {
            let Some(connection) = self.network.get(handle) else { return };
            let (sender, receiver) = connection.hosts_from(from);
            let can_send = !self.network.is_cut(sender, receiver) && self.host(receiver).is_up;
            let can_ack = !self.network.is_cut(receiver, sender) && self.host(sender).is_up;
            if !can_send {
                continue;
            }
            let Some(connection) = self.network.get(handle) else { return };
            let lane = connection.lane_from(from);
            if can_ack {
                lane.unacked_since = None;
            }
            if !lane.waiting.is_empty() {
                let wait = self.network.prng.below(1 + nanos(RETRANSMIT_MAX));
                self.queue.push(Moment(self.now.0 + wait), Event::Retransmit { handle, from });
            }
        }
    }

    pub(super) fn retransmit(&mut self, handle: ConnHandle, from: Side) {
        loop {
            let Some(connection) = self.network.get(handle) else { return };
            let (sender, receiver) = connection.hosts_from(from);
            if connection.lane_from(from).waiting.is_empty() {
                if !self.network.is_cut(receiver, sender) && self.host(sender).is_up {
                    self.cancel_ack_timeout(handle, from);
                }
                return;
            }
            if self.network.is_cut(sender, receiver) || !self.host(receiver).is_up {
                self.start_ack_timeout(handle, from);
                return;
            }
            let Some(connection) = self.network.get(handle) else { return };
            let Some(item) = connection.lane_from(from).waiting.pop_front() else { return };
            if self.network.is_too_long(sender, receiver, &item) {
                let connection =
                    self.network.get(handle).expect("the connection was looked up above");
                connection.lane_from(from).waiting.push_front(item);
                return self.start_ack_timeout(handle, from);
            }
            self.receive(handle, from.other(), item);
        }
    }
}

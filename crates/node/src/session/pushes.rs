//! Moves pushes from a client's inbox to its output.
//!
//! Pushes are written in *rounds*. A round covers those that were waiting when it began, and the
//! connection executes no request until it ends. So a reply never overtakes an earlier message or
//! splits a long one, and a stream of messages cannot keep a request from running.
//!
//! A push also goes behind all pending replies, so that an invalidation never overtakes the value.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use ringhold_request::buffer_budget::FREE_LEN_MAX;
use ringhold_shard::messaging::TopicKind;
use ringhold_shard::messaging::inbox::Push;
use ringhold_shard::messaging::tracking::TrackingMode;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::Session;
use super::continuation::Work;
use crate::auth::{KeyAccess, Permission, Target};
use crate::connection::{ConnectionState, Disposition};
use crate::state::NodeState;

/// Bytes that one call writes. If the socket refuses them, they fit the connection's own allowance.
const CHUNK_LEN: usize = FREE_LEN_MAX - 1024;
/// An upper bound on the bytes around a key in an invalidation.
const KEY_FRAMING_LEN: usize = 16;

impl Session {
    /// Returns whether the client may have pushes.
    #[inline]
    pub(crate) fn is_signaled(&self) -> bool {
        self.state.record.inbox.is_signaled()
    }

    /// Returns whether the session has pushes that a batch can write now.
    #[inline]
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        self.is_signaled() && self.may_push()
    }

    fn may_push(&self) -> bool {
        self.state.disposition == Disposition::Open
            && self.reply_queue.as_ref().is_none_or(|it| !it.is_full() && !it.must_complete())
            && !self.continuation.delays_pushes()
    }

    /// Notes that the client has closed its side. It may still read, so a blocking command gets the
    /// reply to its current attempt, but makes no further one.
    pub fn on_input_closed(&mut self) {
        self.state.is_input_closed = true;
        if let Some(queue) = self.reply_queue.as_mut().filter(|_| self.state.blocked().is_some()) {
            queue.stop_resending();
        }
    }

    /// Appends the next bytes of the current round to `out`, outside a batch. The caller must have
    /// sent all earlier output.
    pub fn continue_pushes(&mut self, node: &NodeState, out: &mut Vec<u8>) {
        if self.reply_queue.is_none() && self.may_push() {
            self.state.write_pushes(node, out, CHUNK_LEN);
        }
    }

    /// Starts or continues a round. Returns whether the connection may execute requests.
    pub(crate) fn write_pushes(&mut self, node: &NodeState, out: Option<&mut Vec<u8>>) -> bool {
        let may_push = self.may_push();
        let state = &mut self.state;
        if may_push && !matches!(self.continuation.work(), Some(Work::Proposal(_))) {
            let generation = node.users.generation();
            if !(state.refresh_user(node) && state.may_stay_subscribed(generation)) {
                self.state.disposition = Disposition::Close;
                return true;
            }
        }
        let feed = &mut state.messaging.get_or_insert_default().feed;
        if may_push && feed.is_idle() && !feed.has_delayed_requests {
            feed.left = state.record.inbox.backlog().0;
        }
        if let Some(out) = out.filter(|_| may_push) {
            state.write_pushes(node, out, out.len() + CHUNK_LEN);
        }
        let feed = &mut state.messaging().feed;
        feed.has_delayed_requests = !feed.is_idle();
        feed.is_idle()
    }
}

impl ConnectionState {
    fn write_pushes(&mut self, node: &NodeState, out: &mut Vec<u8>, len_max: usize) {
        let mut feed = std::mem::take(&mut self.messaging().feed);
        // Consecutive invalidations of a broadcast share one message per prefix.
        let mut keys = BTreeSet::new();
        let mut is_all_invalid = false;
        let mut keys_len = 0;
        while out.len() + keys_len < len_max && !feed.is_idle() {
            let from = std::mem::take(&mut feed.written_len);
            let Some(entry) = self.record.inbox.front() else {
                // The broker has closed the inbox.
                feed.left = 0;
                break;
            };
            if !matches!(entry.push, Push::Invalidation(Some(_))) {
                self.invalidate_by_prefix(std::mem::take(&mut keys), node, out);
            }
            match &entry.push {
                Push::Message { topic, encoded, namespace }
                    if from > 0 || self.receives(topic, *namespace) =>
                {
                    let start = out.len();
                    let to = encoded.len().min(from + len_max.saturating_sub(out.len()).max(1));
                    out.extend_from_slice(&encoded[from..to]);
                    if from == 0 && self.protocol == Protocol::Three {
                        out[start] = b'>';
                    }
                    if to < encoded.len() {
                        feed.written_len = to;
                        break;
                    }
                }
                Push::Message { .. } => {}
                Push::Invalidation(Some((namespace, key)))
                    if self.tracking().is_some_and(|it| it.mode == TrackingMode::Broadcast) =>
                {
                    if self.may_know(*namespace, key) && keys.insert(Arc::clone(key)) {
                        keys_len += key.len() + KEY_FRAMING_LEN;
                    }
                }
                Push::Invalidation(Some((_, key))) => {
                    self.invalidate(std::slice::from_ref(key), node, out);
                }
                // Several nodes report the same flush.
                Push::Invalidation(None) if is_all_invalid => {}
                Push::Invalidation(None) => {
                    is_all_invalid = true;
                    self.invalidate(&[], node, out);
                }
                Push::Redirected(keys) => self.write_invalidation(keys, out),
                Push::RedirectBroken(target) => self.break_redirect(*target, out),
            }
            self.record.inbox.pop();
            feed.left -= 1;
        }
        self.invalidate_by_prefix(keys, node, out);
        if feed.is_idle() && !feed.has_delayed_requests {
            self.record.inbox.settle();
        }
        self.messaging().feed = feed;
    }

    /// A broadcast covers keys that the client has not read, and whose names it may not know.
    fn may_know(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let permission = Permission::of(CommandId::Client, b"tracking");
        let target = Target::Key(namespace, key, KeyAccess::Inspect);
        self.login.user().is_none_or(|it| it.check(permission, target).is_ok())
    }

    fn invalidate_by_prefix(&self, keys: BTreeSet<Arc<[u8]>>, node: &NodeState, out: &mut Vec<u8>) {
        // A client's prefixes do not overlap, so that of a key is the last one before it.
        let prefix_of = |key: &[u8]| {
            let prefixes = self.messaging.as_ref()?.names(TopicKind::Prefix);
            prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
        };
        for keys in Vec::from_iter(keys).chunk_by(|a, b| prefix_of(a) == prefix_of(b)) {
            self.invalidate(keys, node, out);
        }
    }

    /// Writes or redirects one message for `keys`, or for all keys if there are none.
    fn invalidate(&self, keys: &[Arc<[u8]>], node: &NodeState, out: &mut Vec<u8>) {
        let Some(tracking) = self.tracking() else { return };
        if let Some(to) = tracking.redirect {
            if !node.broker.redirect(self.record.id, to.target, keys.to_vec(), &node.clients) {
                // Only a lost connection can still make the client drop its cache.
                node.clients.kill(|it| it.id == self.record.id);
            }
        } else if self.protocol == Protocol::Three {
            self.write_invalidation(keys, out);
        }
    }

    fn write_invalidation(&self, keys: &[Arc<[u8]>], out: &mut Vec<u8>) {
        let mut push = Encoder::new(out, self.protocol);
        if self.protocol == Protocol::Three {
            push.push(2);
            push.bulk(b"invalidate");
        } else if self.is_in_subscribed_mode() {
            push.push(3);
            push.bulk(b"message");
            push.bulk(b"__redis__:invalidate");
        } else {
            return;
        }
        if keys.is_empty() {
            return push.null();
        }
        push.array(keys.len());
        keys.iter().for_each(|key| push.bulk(key));
    }

    fn break_redirect(&mut self, target: u64, out: &mut Vec<u8>) {
        let redirect = self.messaging().tracking.as_mut().and_then(|it| it.redirect.as_mut());
        let Some(redirect) = redirect.filter(|it| it.target.id == target) else { return };
        redirect.is_broken = true;
        if self.protocol == Protocol::Three {
            let mut push = Encoder::new(out, self.protocol);
            push.push(2);
            push.bulk(b"tracking-redir-broken");
            push.unsigned(target);
        }
    }
}

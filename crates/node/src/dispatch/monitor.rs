//! Shows clients' requests to the connections that have sent `MONITOR`.

use ringhold_types::time::Now;
use ringhold_wire::http::decode::Decoder;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::{RequestBatch, RequestKind};
use crate::authorize::http::namespace_of;
use crate::connection::Disposition;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::telemetry::monitor::POLL_INTERVAL;
use crate::telemetry::{http_args, redacted};

impl RequestBatch {
    /// Publishes request `idx`, unless an earlier attempt to execute it has done so.
    pub(super) fn show_request(
        &self,
        idx: usize,
        session: &mut Session,
        node: &NodeState,
        now: Now,
    ) {
        let feed = &node.telemetry.monitors;
        if !feed.is_active() || !session.is_client() || session.is_request_shown {
            return;
        }
        session.is_request_shown = true;
        let wall = node.clock.wall(now);
        if let (Some((id, _)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &mut session.protocol)
        {
            resp.is_monitored = (id.runs_script() || id == CommandId::Exec)
                && node.latest_view.get().is_some_and(|view| view.map.has_records());
        }
        if let (Some((id, args)), ProtocolState::Resp(resp)) =
            (self.command_of(idx), &session.protocol)
        {
            let command = id.resolve(args.get(1));
            if resp.is_authenticated && !command.flags.has(Flags::ADMIN) {
                feed.publish(wall, resp.namespace, &resp.record.address, redacted(id, args));
            }
        } else if let (&RequestKind::Memcache { number, .. }, ProtocolState::Resp(resp)) =
            (&self.requests[idx].kind, &session.protocol)
        {
            self.show_memcache(number, resp, node, wall);
        } else if let RequestKind::Http { head, access: Ok(()), .. } = &self.requests[idx].kind {
            let head = &self.input[head.clone()];
            let request = Decoder::new().decode(head).ok().flatten();
            let namespace = request.and_then(|request| namespace_of(&request, node));
            feed.publish(
                wall,
                namespace.unwrap_or_default(),
                "http:0",
                http_args(head).into_iter(),
            );
        }
    }

    /// Appends the new lines to the output of a monitor, and schedules its next poll.
    #[cold]
    pub(super) fn feed_monitor(&mut self, session: &mut Session, node: &NodeState, now: Now) {
        let ProtocolState::Resp(resp) = &mut session.protocol else { return };
        if resp.monitor.is_some() && !resp.refresh_user(node) {
            session.disposition = Disposition::Close;
        }
        let Some(monitor) = &mut resp.monitor else { return };
        for (namespace, args) in node.broker.take_monitored() {
            node.telemetry.monitors.publish(
                node.clock.wall(now),
                namespace,
                "lua",
                args.iter().map(|it| &**it),
            );
        }
        // No line may overtake the reply to `MONITOR`.
        let may_send = session.reply_queue.is_none() && session.disposition == Disposition::Open;
        let has_more = may_send && monitor.poll(node.clock.wall(now), &mut self.output.bytes);
        let next = if has_more { now.instant } else { now.instant.after(POLL_INTERVAL) };
        session.poll_at = Some(session.poll_at.map_or(next, |at| at.min(next)));
    }
}

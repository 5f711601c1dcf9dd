//! The changes to a stream that have a keyspace notification, but do not show in the reply.
//!
//! They are detected by comparing the stream before and after the command, so the handlers do no
//! extra work while notifications are off.

use ringhold_request::args::Args;
use ringhold_request::args::stream_read::ReadRequest;
use ringhold_shard::messaging::events::Event;
use ringhold_store::collection::View;
use ringhold_wire::resp::table::CommandId;

use super::group::Group;
use super::stream::Stream;

/// A change that a command may make in addition to its main one.
#[derive(Clone, Copy)]
pub(crate) enum SideEffect<'a> {
    Trim,
    NewConsumer { group: &'a [u8], consumer: &'a [u8] },
}

impl<'a> SideEffect<'a> {
    /// Returns the side effect that a command can have.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command has one")]
    pub(crate) fn of(id: CommandId, args: Args<'a>) -> Option<Self> {
        match id {
            CommandId::XAdd => Some(Self::Trim),
            CommandId::XClaim | CommandId::XAutoClaim => {
                Some(Self::NewConsumer { group: args.get(2), consumer: args.get(3) })
            }
            CommandId::XReadGroup => {
                let request = ReadRequest::parse(args).ok()?;
                Some(Self::NewConsumer { group: request.group?, consumer: request.consumer })
            }
            _ => None,
        }
    }

    /// Returns a number that the side effect increases, and that is 0 for a new stream.
    pub(crate) fn count_in(self, view: View<'_>) -> u64 {
        match self {
            Self::Trim => {
                let stream = Stream::of(view);
                stream.added_count.saturating_sub(stream.len)
            }
            Self::NewConsumer { group, consumer } => {
                Group::find(view, group).is_some_and(|it| it.has_consumer(consumer)).into()
            }
        }
    }

    pub(crate) fn event(self) -> Event {
        match self {
            Self::Trim => (b't', "xtrim"),
            Self::NewConsumer { .. } => (b't', "xgroup-createconsumer"),
        }
    }
}

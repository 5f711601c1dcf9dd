//! The pub/sub routes.

use super::{Body, KEY, Kind, Parameter, Route, query, read};

const PATH: &str = "/v1/channels/{channel}";
const CHANNEL: Parameter =
    Parameter { name: "channel", description: "the channel, percent-encoded", ..KEY };

pub(super) const ROUTES: [Route; 2] = [
    Route {
        parameters: &[
            CHANNEL,
            query(
                "pattern",
                Kind::Boolean,
                "whether the channel is a glob pattern (default false)",
            ),
        ],
        problems: &[414, 503],
        ..read(
            PATH,
            "subscribe",
            "Streams the messages that are published from now on.",
            &[(200, "a stream of server-sent events", Body::Events)],
        )
    },
    Route {
        path: PATH,
        method: "post",
        id: "publish",
        description: "Sends the body to the subscribers of a channel, on all nodes.",
        parameters: &[CHANNEL],
        request_body: Body::Value,
        responses: &[(200, "the number of subscribers", Body::Json("Published"))],
        problems: &[413, 414, 503, 504],
    },
];

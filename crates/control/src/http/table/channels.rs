//! The pub/sub routes.

use super::{Body, KEY, Kind, Needs, Parameter, Route, query, route};
use crate::http::api::channels;

const PATH: &str = "/v1/channels/{channel}";
const CHANNEL: Parameter =
    Parameter { name: "channel", description: "the channel, percent-encoded", ..KEY };

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "subscribe",
        description: "Streams the messages that are published from now on.",
        parameters: &[
            CHANNEL,
            query(
                "pattern",
                Kind::Boolean,
                "whether the channel is a glob pattern (default false)",
            ),
        ],
        responses: &[(200, "a stream of server-sent events", Body::Events)],
        problems: &[414, 503],
        needs: Needs::Nothing,
        ..route!("get", PATH, channels::subscribe)
    },
    Route {
        id: "publish",
        description: "Sends the body to the subscribers of a channel, on all nodes.",
        parameters: &[CHANNEL],
        request_body: Body::Value,
        responses: &[(200, "the number of subscribers", Body::Json("Published"))],
        problems: &[413, 414, 503, 504],
        needs: Needs::Nothing,
        ..route!("post", PATH, channels::publish)
    },
];

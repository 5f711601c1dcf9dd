//! `GET /v1/clients`: the RESP connections of all nodes.

use std::cmp::Reverse;

use serde_json::json;

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, json_reply};
use crate::monitoring::clients::Request;
use ringhold_client::bodies::Clients;

/// The default and the largest `limit`.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1000;
/// Maximum length of `filter`, in bytes.
const FILTER_LEN_MAX: usize = 256;

pub(crate) async fn clients(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let Ok(limit @ 1..=LIMIT_MAX) = query.parsed("limit").map(|it| it.unwrap_or(LIMIT)) else {
        let detail = format!("limit must be from 1 to {LIMIT_MAX}");
        return Err(Problem::bad_parameter(&detail));
    };
    let filter = query.text("filter").unwrap_or_default().to_owned();
    if filter.len() > FILTER_LEN_MAX {
        let detail = format!("filter may have at most {FILTER_LEN_MAX} bytes");
        return Err(Problem::bad_parameter(&detail));
    }
    // The route table has checked the name.
    let order = serde_json::from_value(json!(query.text("sort"))).unwrap_or_default();
    let kind = format!("clients {}", json!(Request { filter, order, limit }));
    let (nodes, unreported) = state.collect::<Clients>(&kind, 0).await;
    let mut all = Clients { unreported, ..Clients::default() };
    for node in nodes.into_values() {
        all.count = all.count.saturating_add(node.count);
        all.clients.extend(node.clients);
    }
    all.clients.sort_by_key(|client| Reverse(client.rank(order)));
    all.clients.truncate(limit);
    for client in &mut all.clients {
        client.namespace.take_if(|name| !state.shows_namespace(name, parts));
    }
    Ok(json_reply(&all))
}

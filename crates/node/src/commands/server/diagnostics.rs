//! The internal commands behind `/v1/cluster/explain` and `/v1/cluster/sizing`.

use std::collections::BTreeMap;

use ringhold_cluster::codec::Encode;
use ringhold_shard::diagnostics::{Explanation, SizingReport};
use ringhold_store::sizing::SizingCounts;

use crate::commands::Call;

/// `CLUSTER KEY-EXPLAIN key`
pub(crate) fn explain(call: &mut Call<'_, '_>) {
    let key = call.key(2);
    let finding = call.access.read(key.at.slot, |shard| shard.explain(key, call.now));
    let explanation = Explanation { node: call.node.name.as_str().into(), finding };
    call.reply().bulk(&explanation.to_bytes());
}

/// `CLUSTER SIZING`
pub(crate) fn sizing(call: &mut Call<'_, '_>) {
    let mut sums = BTreeMap::<_, SizingCounts>::new();
    call.access.read_each(|shard| {
        for (namespace, counts) in shard.store().sizing() {
            sums.entry(namespace).or_default().merge(&counts);
        }
    });
    let mut reply = call.reply();
    reply.array(sums.len());
    for (namespace, counts) in sums {
        reply.bulk(&SizingReport { namespace, counts }.to_bytes());
    }
}

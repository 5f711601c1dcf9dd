//! Formats map changes for the trace.

use std::collections::BTreeMap;
use std::fmt::Write;

use ringhold_cluster::map::colocation::Round;
use ringhold_cluster::map::write_logs::LogRecord;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use crate::cluster::{GROUPS, slot_of};
use crate::workload::GROUP_LEN;

/// Maximum number of distinct slot changes printed.
const SHOWN_MAX: usize = 12;

/// Describes how `new` differs from `old`: the members added and removed, their write logs, the
/// moves of keys, and for each distinct slot change the first slot and the number of slots.
#[must_use]
pub fn changes(old: &Map, new: &Map) -> String {
    let mut text = format!("map {} after {}", new.idx.0, old.idx.0);
    let members = |map: &Map| map.members().collect::<Vec<_>>();
    let (before, after) = (members(old), members(new));
    let mut write = |line: String| write!(text, "{line}").expect("writing to a string cannot fail");
    for &member in after.iter().filter(|member| !before.contains(member)) {
        write(format!(", + {}", name(member)));
    }
    for &member in before.iter().filter(|member| !after.contains(member)) {
        write(format!(", - {}", name(member)));
    }
    if old.slow_members() != new.slow_members() {
        write(format!(", slow {:?}", Vec::from_iter(new.slow_members().iter().copied().map(name))));
    }
    for member in after.iter().copied().filter(|it| old.write_log(*it) != new.write_log(*it)) {
        let LogRecord { status, synced, confirmed, .. } = new.write_log(member).unwrap_or_default();
        write(format!(", log of {} {status:?} {confirmed}/{synced}", name(member)));
    }
    if let Some(Round { namespace, phase, step, votes, .. }) = &new.colocations().round {
        let way = if step.is_inbound() { "in" } else { "out" };
        write(format!(", move {way} {namespace:?} {:?} {phase:?} {votes:?}", step.range));
    }
    for (id, record) in new.colocations().namespaces.iter().filter(|it| it.1.ver > old.idx) {
        write(format!("\n      {id:?} {record:?}"));
    }
    let mut by_change: BTreeMap<String, (Slot, usize, Vec<u32>)> = BTreeMap::new();
    for slot in new.changed_since(old) {
        let change =
            format!("{} => {}", format_config(old.slot(slot)), format_config(new.slot(slot)));
        let (_, count, groups) = by_change.entry(change).or_insert((slot, 0, Vec::new()));
        *count += 1;
        groups.extend((0..GROUPS).filter(|group| slot_of(group * GROUP_LEN) == slot));
    }
    for (change, (first, count, groups)) in by_change.iter().take(SHOWN_MAX) {
        let first = first.index();
        write(format!("\n      {count} slots like {first}, key groups {groups:?}: {change}"));
    }
    text
}

fn name(member: Member) -> String {
    format!("m{}.{}", member.node.0, member.incarnation.0)
}

fn format_config(config: &SlotConfig) -> String {
    let others = config.isr.iter().filter(|member| Some(**member) != config.primary);
    let others: Vec<String> = others.copied().map(name).collect();
    let transfer_targets: Vec<String> =
        config.transfer_targets.iter().map(|it| name(it.member)).collect();
    let primary = config.primary.map(name).unwrap_or_default();
    format!(
        "e{} g{} {primary} [{}] +[{}]",
        config.epoch.0,
        config.generation.0,
        others.join(" "),
        transfer_targets.join(" ")
    )
}

//! Whether the balancer leaves the slots that it has moved where they are for a while, whoever leads and whatever the clocks say.

use ringhold_cluster::map::balancing::Balancing;

use crate::check::Anomaly;

/// Looks through what was decided.
///
/// # Errors
///
/// Two decisions that moved one slot within the cooldown.
pub fn check(balancing: &Balancing) -> Result<(), Anomaly> {
    let cooldown_ms = u64::from(balancing.tuning.cooldown_s) * 1000;
    for (idx, later) in balancing.decisions.iter().enumerate() {
        // Of a clock that went back, nobody knows how long ago it was.
        let earlier = balancing.decisions[..idx].iter().filter(|it| it.at_ms <= later.at_ms);
        for earlier in earlier.filter(|it| later.at_ms - it.at_ms < cooldown_ms) {
            let mut slots = later.shifts.iter().flat_map(|shift| shift.slots.iter());
            if let Some(slot) = slots.find(|slot| earlier.has_moved(*slot)) {
                let text = format!("{slot:?} was moved by {earlier:?}, and by {later:?}");
                return Err(Anomaly { kind: "unrest", text });
            }
        }
    }
    Ok(())
}

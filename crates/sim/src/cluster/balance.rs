//! Checks that the balancer does not move a slot again within the cooldown, even across leader
//! changes and clock jumps.

use ringhold_cluster::map::balancing::Balancing;

use crate::check::Anomaly;

/// Checks the balancer's recorded decisions.
///
/// # Errors
///
/// Returns `unrest` if two decisions moved the same slot within the cooldown.
pub fn check(balancing: &Balancing) -> Result<(), Anomaly> {
    let cooldown_ms = u64::from(balancing.tuning.cooldown_s) * 1000;
    for (idx, later) in balancing.decisions.iter().enumerate() {
        // If the clock went backward between two decisions, the time between them is unknown.
        let earlier = balancing.decisions[..idx].iter().filter(|it| it.at_ms <= later.at_ms);
        for earlier in earlier.filter(|it| later.at_ms - it.at_ms < cooldown_ms) {
            let mut slots = later.moves.iter().flat_map(|shift| shift.slots.iter());
            if let Some(slot) = slots.find(|slot| earlier.has_moved(*slot)) {
                let text = format!(
                    "{slot:?} was moved twice within the cooldown: by {earlier:?} and by {later:?}"
                );
                return Err(Anomaly { kind: "unrest", text });
            }
        }
    }
    Ok(())
}

//! The system `cluster-firewalls`: connections between running nodes are refused, as if their
//! targets had exited.
//!
//! A firewall alone must cost no entry. If the voters crash behind one, slots may be reset, but no
//! overwritten value may return.

use ringhold_types::prng::Prng;

use super::{Action, Restarts, Script, Theme, random_index};
use crate::coverage::{Minimum, minimum};
use crate::machine::HostId;
use crate::system::SystemEntry;

/// The entry for `--system`.
pub const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-firewalls",
    description: "a firewall rejects connections between nodes, and the voters may crash behind it",
    is_correct: true,
    make: || Box::new(Restarts { theme: Theme::Firewalls, ..Restarts::default() }),
};

const LINK: &str = "firewall.link";
const NODE: &str = "firewall.node";
const CRASH: &str = "firewall.crash";
/// The scenarios that must reset no slot.
pub(super) const LOSSLESS: [&str; 2] = [LINK, NODE];

pub(super) const MINIMUMS: &[Minimum] =
    &[minimum(LINK, 15), minimum(NODE, 15), minimum(CRASH, 30), minimum("restart.emptied", 10)];

/// Time after which the nodes count as having been in undisturbed contact.
const START_MS: u64 = 1200;

/// Draws a scenario and returns it with its coverage event.
pub(super) fn scenario(
    mut voters: Vec<HostId>,
    mut others: Vec<HostId>,
    prng: &mut Prng,
) -> (&'static str, Script) {
    let mut hosts = [&voters[..], &others].concat();
    let victim = hosts.swap_remove(random_index(prng, hosts.len()));
    for _ in 0..(voters.len() - 1) / 2 {
        others.push(voters.swap_remove(random_index(prng, voters.len())));
    }
    let (event, rejected) = match prng.below(4) {
        0 => (LINK, between(&[victim], &hosts[..1], prng)),
        1 => (NODE, between(&[victim], &hosts, prng)),
        _ => (CRASH, between(&voters, &others, prng)),
    };
    let length_ms_max = [500, 5000, 20_000][random_index(prng, 3)];
    let end_ms = START_MS + prng.below(length_ms_max);
    let mut script =
        vec![(START_MS, Action::Reject(rejected)), (end_ms, Action::Reject(Vec::new()))];
    if event == CRASH {
        // The crash may also come just after the firewall has gone.
        let at = end_ms - 100 + prng.below(150);
        for host in voters {
            script.extend([(at, Action::Kill(host)), (at + prng.below(2000), Action::Start(host))]);
        }
    }
    (event, script)
}

/// Returns the connections between two groups, in one direction or in both.
fn between(ones: &[HostId], others: &[HostId], prng: &mut Prng) -> Vec<(HostId, HostId)> {
    let forth = ones.iter().flat_map(|&one| others.iter().map(move |&other| (one, other)));
    let back = forth.clone().map(|(one, other)| (other, one));
    match prng.below(4) {
        0 => forth.collect(),
        1 => back.collect(),
        _ => forth.chain(back).collect(),
    }
}

//! The lists of listen addresses in flags and variables.

use std::collections::BTreeSet;

use ringhold::settings::ListenAddress;

/// The address that turns a client listener off.
pub(crate) const NO_LISTENER: &str = "none";

/// Moves the addresses of a list that other machines can reach to `hosts`. They also stay on
/// loopback, where the command line and health checks connect.
pub(crate) fn confined(list: &str, hosts: &[String]) -> Vec<String> {
    let is_exposed = |text: &str| text.parse().is_ok_and(|it: ListenAddress| !it.is_local());
    let mut addresses = Vec::new();
    for address in list.split(',') {
        let Some((host, port)) = address.rsplit_once(':').filter(|_| is_exposed(address)) else {
            addresses.push(address.to_owned());
            continue;
        };
        let (any, loopback) =
            if host.starts_with('[') { ("[::]", "[::1]") } else { ("0.0.0.0", "127.0.0.1") };
        if hosts.iter().any(|it| it == any || it == host) {
            addresses.push(address.to_owned());
            continue;
        }
        let is_covered = |it: &&String| {
            (host == any || host.is_empty()) && it.starts_with('[') == host.starts_with('[')
        };
        let moved = hosts.iter().filter(is_covered).map(|it| format!("{it}:{port}"));
        addresses.extend(moved.filter(|it| is_exposed(it)).chain([format!("{loopback}:{port}")]));
    }
    let mut seen = BTreeSet::new();
    addresses.retain(|it| seen.insert(it.clone()));
    addresses
}

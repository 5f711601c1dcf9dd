//! Tests of the choice of addresses, on machines that are described as data.

use super::*;
use crate::settings::Settings;

/// A Debian machine called `myhost`. Each address is in a /24 or /64 network.
struct Machine {
    addresses: &'static [&'static str],
    /// The source address of the default route.
    default: Option<&'static str>,
}

const OFFLINE: Machine = Machine { addresses: &["127.0.0.1", "::1"], default: None };
const INTERNAL: Machine = Machine { addresses: &["127.0.0.1", "10.0.0.1"], default: None };
const IPV6_ONLY: Machine =
    Machine { addresses: &["127.0.0.1", "::1", "fe80::1", "fd00::1"], default: None };
const TWO_LINKS: Machine =
    Machine { addresses: &["10.0.0.1", "10.0.1.1", "fd00::1"], default: Some("10.0.1.1") };

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an IP address")
}

impl Host for Machine {
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        match name.rsplit_once(':').expect("a port").0 {
            "myhost" => vec![OWN_NAME_LOOPBACK],
            "other" => vec![ip("fd00::2"), ip("10.0.0.2")],
            _ => name.parse().map(|it: SocketAddr| it.ip()).into_iter().collect(),
        }
    }

    fn source_for(&self, target: IpAddr) -> Option<IpAddr> {
        let network = |ip: IpAddr| ip.to_string().trim_end_matches(char::is_numeric).to_owned();
        let direct = self.addresses().into_iter().find(|own| network(*own) == network(target));
        direct.or_else(|| self.default.map(ip).filter(|own| own.is_ipv4() == target.is_ipv4()))
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.addresses.iter().copied().map(ip).collect()
    }
}

/// Chooses addresses for `case`, which is a list of `name=value` words.
fn choose(machine: &Machine, case: &str) -> Result<Announced, String> {
    let values = |name: &'static str| {
        case.split(' ').filter_map(move |word| word.strip_prefix(name)?.strip_prefix('='))
    };
    let mut settings = Settings::defaults(1 << 30, 1, "myhost");
    settings.join = values("join").map(str::to_owned).collect();
    settings.announce_peer = values("announce").next().map(str::to_owned);
    let http = values("http").map(|text| text.parse().expect("an address")).collect();
    let listen = ListenAddresses { http, ..ListenAddresses::default() };
    let peer = values("peer").next().expect("a peer address").parse().expect("an address");
    let (seeds, members) = (values("seed").map(ip).collect(), values("member").collect());
    let surroundings = Surroundings::new(machine, &settings, seeds, members);
    surroundings.choose(&listen, peer).map_err(|error| error.to_string())
}

#[test]
fn peer_address_is_one_that_the_other_nodes_can_reach() {
    for (machine, case, expected) in [
        (&TWO_LINKS, "peer=0.0.0.0:1", "10.0.1.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=10.0.0.2", "10.0.0.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=127.0.1.1 seed=10.0.0.2", "10.0.0.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=127.0.1.1 member=other:1", "10.0.0.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=127.0.1.1", "10.0.1.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=fd00::2 seed=10.0.0.2", "10.0.0.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 join=myhost:1 join=other:1", "10.0.0.1:1"),
        (&TWO_LINKS, "peer=[::]:1 seed=10.0.0.2", "[fd00::1]:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 announce=myhost:2 seed=10.0.0.2", "myhost:2"),
        (&TWO_LINKS, "peer=127.0.0.1:1 announce=10.9.9.9:2 seed=10.0.0.2", "10.9.9.9:2"),
        (&TWO_LINKS, "peer=127.0.0.1:1 seed=127.0.0.1 member=10.0.1.1:2", "127.0.0.1:1"),
        (&TWO_LINKS, "peer=0.0.0.0:1 seed=10.0.0.1 member=127.0.0.1:2", "10.0.0.1:1"),
        (&INTERNAL, "peer=0.0.0.0:1", "10.0.0.1:1"),
        (&IPV6_ONLY, "peer=[::]:1", "[fd00::1]:1"),
        (&IPV6_ONLY, "peer=0.0.0.0:1", "127.0.0.1:1"),
        (&OFFLINE, "peer=0.0.0.0:1", "127.0.0.1:1"),
        (&OFFLINE, "peer=[::]:1", "[::1]:1"),
    ] {
        assert_eq!(choose(machine, case).map(|it| it.peer).as_deref(), Ok(expected), "{case}");
    }
}

#[test]
fn loopback_is_refused_in_a_cluster_that_spans_machines() {
    for (machine, case, expected) in [
        (&INTERNAL, "peer=127.0.1.1:1 seed=127.0.1.1 seed=10.0.0.2", "cannot reach 127.0.1.1:1"),
        (&INTERNAL, "peer=127.0.1.1:1 join=myhost:1 join=other:1", "cannot reach 127.0.1.1:1"),
        (&INTERNAL, "peer=127.0.0.1:1 seed=127.0.0.1 member=other:1", "cannot reach 127.0.0.1:1"),
        (&INTERNAL, "peer=127.0.1.1:1 announce=myhost:1 seed=10.0.0.2", "cannot reach 127.0.1.1"),
        (&INTERNAL, "peer=0.0.0.0:1 announce=localhost:2 seed=10.0.0.2", "cannot reach 127.0.0.1"),
        (&INTERNAL, "peer=0.0.0.0:1 seed=10.0.0.2 member=127.0.0.1:2", "announces 127.0.0.1:2"),
        (&IPV6_ONLY, "peer=0.0.0.0:1 seed=fd00::2", "--peer [::]:1"),
    ] {
        let error = choose(machine, case).expect_err(case);
        assert!(error.contains(expected), "{case}: {error}");
    }
}

#[test]
fn clients_get_a_reachable_address_first() {
    let case = "peer=[::]:1 http=0.0.0.0:2 http=unix:/x http=[::]:2";
    let announced = choose(&IPV6_ONLY, case).expect("the addresses are usable");
    assert_eq!(announced.http.0[..], ["[fd00::1]:2".into(), "127.0.0.1:2".into()]);
}

#[test]
fn interface_addresses_are_read_from_the_kernel_tables() {
    let table = "  +-- 10.0.0.0/24 2 0 2\n     |-- 10.0.0.0\n        /24 link UNICAST\n     \
                 |-- 10.0.0.7\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n";
    let if_inet6 = "fd000000000000000000000000000009 02 40 00 01 eth0\n\
                    fd000000000000000000000000000007 02 40 00 80 eth0\nnonsense\n";
    let found = host::parse_addresses(&format!("Main:\n{table}Local:\n{table}"), if_inet6);
    assert_eq!(found, [ip("10.0.0.7"), ip("fd00::7")]);
}

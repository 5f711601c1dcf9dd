//! Translates the settings for listeners and TLS.

use anyhow::ensure;

use super::{CLUSTER_FLAGS, Directive, Translator};
use crate::listeners::{NO_LISTENER, confined};

const REDIS_PORT: u16 = 6379;
const RINGHOLD_PORT: u16 = 7379;
const IMAGE_PEER: &str = "0.0.0.0:7381";
/// The flags besides [`CLUSTER_FLAGS`] with which a node expects others to join it.
const PEER_FLAGS: [&str; 4] = ["announce-peer", "bootstrap", "bootstrap-expect", "replicas"];

impl<'a> Translator<'a> {
    /// Returns `tls-port` if it turns TLS on.
    fn tls_port(&self) -> Option<&'a Directive> {
        self.last("tls-port").filter(|it| it.values != ["0"])
    }

    pub(super) fn tls(&mut self) -> anyhow::Result<()> {
        let Some(port) = self.tls_port() else {
            let mut unused = ["tls-cert-file", "tls-ca-cert-file", "tls-ca-cert-dir"]
                .into_iter()
                .filter_map(|it| self.last(it));
            if let Some(directive) = unused.next() {
                let why = "it has no effect without tls-port: add that, or use --tls-cert-file and --tls-client-ca-file";
                ensure!(
                    directive.place.is_some() && !self.surroundings.has("tls-cert-file"),
                    directive.error(why)
                );
                self.problems.warn("TLS is off, because there is no tls-port");
            }
            return Ok(());
        };
        let why = "a node offers both TLS 1.2 and 1.3: remove it";
        match self.last("tls-protocols").filter(|it| !it.has_word("TLSv1.2")) {
            Some(it) if it.has_word("TLSv1.3") => self.problems.refuse(&it.error(why)),
            Some(it) => self.problems.warn(it.warning(why)),
            None => {}
        }
        for flag in ["tls-cert-file", "tls-key-file"] {
            self.flags.extend(
                self.last(flag)
                    .map(Directive::value)
                    .transpose()?
                    .map(|it| (flag, self.in_directory(flag, it))),
            );
            if !self.flags.contains_key(flag) && !self.surroundings.has(flag) {
                self.problems.refuse(&port.error(&format!("it needs {flag}")));
            }
        }
        match self.last("tls-auth-clients").map(Directive::text).transpose()?.as_deref() {
            Some("no" | "optional") => {}
            Some("yes") | None if self.surroundings.has("tls-client-ca-file") => {}
            Some("yes") | None => {
                let why = "clients need certificates by default: add tls-ca-cert-file, or `tls-auth-clients no`";
                let file = self.last("tls-ca-cert-file").ok_or_else(|| port.error(why))?;
                self.set("tls-client-ca-file", self.in_directory(&file.name, file.value()?));
            }
            Some(_) => return Err(port.error("tls-auth-clients takes yes, no or optional")),
        }
        Ok(())
    }

    pub(super) fn listeners(&mut self) -> anyhow::Result<()> {
        let is_set =
            ["port", "tls-port", "bind", "unixsocket"].iter().any(|it| self.last(it).is_some());
        if !is_set && !self.surroundings.is_stand_in {
            return Ok(());
        }
        // The image listens on all interfaces through this variable.
        let preset = self.surroundings.variable("resp").map(|it| it.to_string_lossy().into_owned());
        let preset = preset
            .as_deref()
            .and_then(|it| it.split(',').next()?.rsplit_once(':'))
            .filter(|it| it.0 != "unix");
        let default_port = match self.surroundings.is_stand_in {
            true => REDIS_PORT,
            false => preset.and_then(|it| it.1.parse().ok()).unwrap_or(RINGHOLD_PORT),
        };
        let plain = self.last("port").map(Directive::number).transpose()?.unwrap_or(default_port);
        let port = self.tls_port().map(Directive::number).transpose()?.unwrap_or(plain);
        if plain != 0 && plain != port {
            self.problems.warn(format!(
                "port {plain} stays closed, because a node with TLS has no plain port: set `port 0`"
            ));
        }
        let hosts = self
            .last("bind")
            .map_or_else(|| vec![preset.map_or("127.0.0.1", |it| it.0).to_owned()], bound_hosts);
        let mut addresses =
            Vec::from_iter(hosts.iter().filter(|_| port != 0).map(|host| format!("{host}:{port}")));
        if let Some(path) =
            self.last("unixsocket").map(Directive::value).transpose()?.filter(|it| !it.is_empty())
        {
            addresses.push(format!("unix:{}", self.in_directory("resp", path).display()));
        }
        ensure!(
            !addresses.is_empty(),
            "the Redis settings leave nothing to listen on: set port, tls-port or unixsocket"
        );
        self.set("resp", addresses.join(","));
        if plain == 0 && self.surroundings.is_stand_in {
            self.close_default_ports(port);
        }
        self.other_listeners(port);
        self.withhold_group_access();
        Ok(())
    }

    /// Closes the ports that a single node was not asked for. Through the peer port, another local
    /// user could join without access to the socket, and without a certificate.
    fn close_default_ports(&mut self, port: u16) {
        let surroundings = self.surroundings;
        if CLUSTER_FLAGS.iter().chain(&PEER_FLAGS).any(|it| surroundings.has(it))
            || surroundings.has_flag("peer")
            || surroundings.variable("peer").is_some_and(|it| it != IMAGE_PEER)
        {
            return;
        }
        self.set("no-peer-port", "true");
        self.set_default("resp-cluster", NO_LISTENER);
        // These directories record the node's default name, which has its fixed HTTP port.
        if port != REDIS_PORT || !["data-dir", "snapshot-dir"].iter().any(|it| surroundings.has(it))
        {
            self.set_default("http", NO_LISTENER);
        }
    }

    /// Keeps the node's own group from getting the access that is meant for `unixsocketgroup`.
    fn withhold_group_access(&mut self) {
        let has_group = self.last("unixsocketgroup").is_some_and(|it| !it.words().is_empty());
        let mode = self.flags.get("socket-mode").and_then(|it| it.to_str()?.parse::<u32>().ok());
        if let Some(mode) = mode.filter(|_| has_group) {
            self.set("socket-mode", (mode & (0o707 | (mode << 3))).to_string());
        }
    }

    /// Keeps the listeners that Redis lacks from reaching further than its own `port`.
    fn other_listeners(&mut self, port: u16) {
        let (surroundings, bound) = (self.surroundings, self.last("bind").map(bound_hosts));
        for flag in
            ["http", "resp-cluster", "resp-sentinel", "resp-replica", "memcached", "admin", "peer"]
        {
            let is_closed = port == 0 && flag != "peer";
            let hosts = if is_closed { Some(&[][..]) } else { bound.as_deref() };
            let preset = surroundings.variable(flag).map(|it| it.to_string_lossy().into_owned());
            if is_closed && surroundings.is_stand_in {
                let all = preset.iter().flat_map(|it| it.split(','));
                let paths = Vec::from_iter(all.filter(|it| it.starts_with("unix:"))).join(",");
                self.set(flag, if paths.is_empty() { NO_LISTENER } else { &paths });
            } else if let Some((preset, hosts)) = preset.zip(hosts) {
                let mut addresses = confined(&preset, hosts);
                addresses.truncate(if flag == "peer" { 1 } else { usize::MAX });
                self.set(flag, addresses.join(","));
            }
        }
        if surroundings.is_stand_in && port != REDIS_PORT {
            // Several servers on one machine differ only in this port.
            ["http", "resp-cluster", "peer"]
                .into_iter()
                .for_each(|flag| self.set_default(flag, "127.0.0.1:0"));
        }
    }
}

/// Returns the hosts of `bind`. Those with a leading `-` are optional, and left out if unavailable.
fn bound_hosts(directive: &Directive) -> Vec<String> {
    let words = directive.words();
    let hosts = words.iter().filter_map(|word| {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0".to_owned(),
            "::*" => "[::]".to_owned(),
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        let is_available = || std::net::UdpSocket::bind(format!("{host}:0")).is_ok();
        (!word.starts_with('-') || is_available()).then_some(host)
    });
    hosts.collect()
}

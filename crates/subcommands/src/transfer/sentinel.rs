//! Asks Sentinel for the current primary of a source.

use anyhow::{Context as _, bail};

use super::connection::{Reply, address_of, field, shown};
use super::dialer::Server;

#[derive(Clone)]
pub(super) struct Sentinels {
    /// The name of the monitored service.
    pub(super) name: String,
    servers: Vec<Server>,
}

/// Returns whether a reply to `INFO` comes from a sentinel.
pub(super) fn is_sentinel(info: &str) -> bool {
    field(info, "redis_mode").or_else(|| field(info, "server_mode")) == Some("sentinel")
}

impl Sentinels {
    /// Finds the sentinels of the service `name`, or of the only one that `first` monitors.
    pub(super) fn discover(first: Server, name: Option<&str>) -> anyhow::Result<Self> {
        let mut connection = first.connect()?.0;
        let services = connection.call(&[b"SENTINEL", b"MASTERS"])?;
        let names = services.elements().iter().filter_map(|it| it.property("name"));
        let names = Vec::from_iter(names.map(Reply::text));
        let name = match (name, &names[..]) {
            (Some(name), _) if names.iter().any(|it| it == name) => name.to_owned(),
            (None, [only]) => only.clone(),
            _ => bail!(
                "the sentinel monitors [{}]: name one of them with --source-sentinel",
                shown(names.join(", ").as_bytes())
            ),
        };
        let mut servers = first.other_sentinels(&name, &mut connection)?;
        servers.insert(0, first);
        Ok(Self { name, servers })
    }

    /// Returns the address of the primary, according to the first sentinel that responds.
    pub(super) fn primary(&mut self) -> anyhow::Result<String> {
        for _ in 1..self.servers.len() {
            match self.ask_first() {
                Ok(address) => return Ok(address),
                Err(_) => self.servers.rotate_left(1),
            }
        }
        self.ask_first().context("no sentinel names a primary")
    }

    fn ask_first(&self) -> anyhow::Result<String> {
        let args = [b"SENTINEL", &b"GET-MASTER-ADDR-BY-NAME"[..], self.name.as_bytes()];
        let reply = self.servers[0].connect()?.0.call(&args)?;
        let [host, port] = reply.elements() else { bail!("the service is no longer monitored") };
        Ok(address_of(&host.text(), port.text()))
    }
}

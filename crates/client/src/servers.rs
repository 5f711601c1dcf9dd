//! Client-side sharding over a list of independent servers.

use ringhold_ring::hashes::{Hash as _, Jump, Ketama, Rendezvous, of_bytes};

use super::{Client, ClientBuilder, ClientError};

/// The hash function that assigns keys to servers. See docs/design/placement.md in the repository
/// for measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashFunc {
    /// A hash ring with 160 points per server. Adding or removing any server moves few keys. Some
    /// servers get about 10 % more keys than others.
    #[default]
    Ketama,
    /// Jump consistent hash. It distributes keys evenly and needs no memory, but removing any
    /// server except the last moves most keys.
    Jump,
    /// Rendezvous hashing. It distributes keys evenly and any server can be removed, but lookup
    /// time grows with the number of servers.
    Rendezvous,
}

/// The hash function's state for the current server list.
#[derive(Clone, Debug)]
enum Placement {
    Ketama(Ketama),
    Jump(Jump),
    Rendezvous(Rendezvous),
}

impl Placement {
    fn new(hash_func: HashFunc, names: &[String]) -> Self {
        match hash_func {
            HashFunc::Ketama => Self::Ketama(Ketama::new(names)),
            HashFunc::Jump => Self::Jump(Jump::new(names)),
            HashFunc::Rendezvous => Self::Rendezvous(Rendezvous::new(names)),
        }
    }

    fn node_of(&self, key: &[u8]) -> usize {
        let key = of_bytes(key);
        match self {
            Self::Ketama(hash) => hash.node_of(key),
            Self::Jump(hash) => hash.node_of(key),
            Self::Rendezvous(hash) => hash.node_of(key),
        }
    }
}

/// A list of independent servers across which the client shards its keys.
///
/// The servers do not form a cluster, so nothing is replicated or migrated. When the list changes,
/// keys that map to a different server read as missing. For a cluster, use a [`Client`] instead.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), ringhold::ClientError> {
/// use ringhold::client::{HashFunc, Servers};
///
/// let mut servers = Servers::new(HashFunc::Ketama, Default::default());
/// servers.add_server("10.0.0.1:7380")?;
/// servers.add_server("10.0.0.2:7380")?;
/// servers.at("greeting").set("greeting", "hello").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Servers {
    hash_func: HashFunc,
    settings: ClientBuilder,
    names: Vec<String>,
    /// One client per entry of `names`, in the same order.
    clients: Vec<Client>,
    placement: Placement,
}

impl Servers {
    /// Creates an empty list that places keys with `hash_func` and connects to each server with
    /// `settings`.
    #[must_use]
    pub fn new(hash_func: HashFunc, settings: ClientBuilder) -> Self {
        let placement = Placement::new(hash_func, &[]);
        Self { hash_func, settings, names: Vec::new(), clients: Vec::new(), placement }
    }

    /// Appends a server, given as `HOST:PORT`. The server need not be running. Does nothing if it
    /// is already in the list.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid. The list is then unchanged.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn add_server(&mut self, server: impl Into<String>) -> Result<(), ClientError> {
        let server = server.into();
        if !self.names.contains(&server) {
            self.clients.push(self.settings.clone().connect_lazily(&server)?);
            self.names.push(server);
            self.placement = Placement::new(self.hash_func, &self.names);
        }
        Ok(())
    }

    /// Removes a server and returns whether it was in the list. Its data is not migrated.
    pub fn remove_server(&mut self, server: &str) -> bool {
        let Some(idx) = self.names.iter().position(|name| name == server) else { return false };
        self.names.remove(idx);
        drop(self.clients.remove(idx));
        self.placement = Placement::new(self.hash_func, &self.names);
        true
    }

    /// Returns the server addresses, in list order.
    #[must_use]
    pub fn servers(&self) -> &[String] {
        &self.names
    }

    /// Returns the address of the server for `key`, or `None` if the list is empty.
    #[must_use]
    pub fn server_for_key(&self, key: impl AsRef<[u8]>) -> Option<&str> {
        self.names.get(self.placement.node_of(key.as_ref())).map(String::as_str)
    }

    /// Returns the client of the server for `key`.
    ///
    /// # Panics
    ///
    /// Panics if the list is empty.
    #[must_use]
    pub fn at(&self, key: impl AsRef<[u8]>) -> &Client {
        self.clients
            .get(self.placement.node_of(key.as_ref()))
            .expect("the server list must not be empty")
    }
}

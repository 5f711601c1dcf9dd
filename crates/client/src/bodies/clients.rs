//! The response of `GET /v1/clients`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The RESP connections of the nodes that responded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Clients {
    /// The number of connections that match the filter, including those beyond the limit.
    pub count: u64,
    /// The first connections in the requested order.
    pub clients: Vec<ConnectedClient>,
    /// The live nodes that did not respond, or whose release cannot list its clients.
    pub unreported: Vec<String>,
}

/// One RESP connection.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConnectedClient {
    /// The node that the client is connected to.
    pub node: String,
    /// The result of `CLIENT ID`, which is unique on that node.
    pub id: u64,
    /// The client's address and port.
    pub address: String,
    /// The name from `CLIENT SETNAME`, or empty.
    pub name: String,
    /// The user's name.
    pub user: String,
    /// The name and version from `CLIENT SETINFO`, or empty.
    pub library: String,
    /// The selected namespace. Null if the sender of the request may not use it.
    pub namespace: Option<String>,
    /// The letters that `CLIENT LIST` shows, such as `b` for blocked and `P` for subscribed.
    pub flags: String,
    /// The name of the last command. Null before the first.
    pub last_command: Option<String>,
    /// The seconds since the client connected.
    pub age_s: u64,
    /// The seconds since its last command.
    pub idle_s: u64,
    /// The number of commands that it has run.
    pub commands: u64,
    /// The bytes that the node has received from it.
    pub received_bytes: u64,
    /// The bytes that the node has sent to it.
    pub sent_bytes: u64,
    /// The memory of the connection and its buffers.
    pub memory_bytes: u64,
}

/// The figure that orders a list of clients, highest first.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientOrder {
    /// The number of commands.
    #[default]
    Commands,
    /// The memory of the connection.
    Memory,
    /// The time since the last command.
    Idle,
    /// The time since the client connected.
    Age,
}

impl ConnectedClient {
    /// Returns the figure by which `order` ranks the client.
    #[must_use]
    pub const fn rank(&self, order: ClientOrder) -> u64 {
        match order {
            ClientOrder::Commands => self.commands,
            ClientOrder::Memory => self.memory_bytes,
            ClientOrder::Idle => self.idle_s,
            ClientOrder::Age => self.age_s,
        }
    }
}

//! JSON bodies of the HTTP API that the server and the command line share.
//!
//! Their `OpenAPI` schemas are derived from these types, with the doc comments as descriptions. The
//! JSON is stable, but the Rust types are not part of the library's API.

mod bytes;
mod clients;
mod health;
mod memory;
mod overview;
mod permissions;

pub use bytes::{ByteString, TruncatedString};
pub use clients::{ClientOrder, Clients, ConnectedClient};
pub use health::{Health, HealthProblem, HealthStatus};
pub use memory::{KeyMemory, MemoryPage, MemoryReport, PrefixMemory, Usage};
pub use overview::{Current, Figures, History, NamespaceUsage, NodeOverview, Overview, Series};
pub use permissions::Permissions;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

/// Returns the `OpenAPI` schemas of the bodies and their parts, by name.
pub(crate) fn schemas() -> Map<String, Value> {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    generator.subschema_for::<Clients>();
    generator.subschema_for::<History>();
    generator.subschema_for::<MemoryPage>();
    generator.subschema_for::<Overview>();
    generator.subschema_for::<Permissions>();
    generator.subschema_for::<TruncatedString>();
    generator.take_definitions(true)
}

//! JSON bodies of the HTTP API that the server and the command line share.
//!
//! Their `OpenAPI` schemas are derived from these types, with the doc comments as descriptions. The
//! JSON is stable, but the Rust types are not part of the library's API.
//! Bodies are also read from other releases, so a new field needs a default, and a state is text.

mod balancer;
mod bytes;
mod clients;
mod cluster;
mod colocation;
mod diagnostics;
mod health;
mod load;
mod memory;
mod namespaces;
mod node;
mod operations;
mod overview;
mod permissions;
mod replies;
mod verbatim;

pub use balancer::*;
pub use bytes::*;
pub use clients::*;
pub use cluster::*;
pub use colocation::*;
pub use diagnostics::*;
pub use health::*;
pub use load::*;
pub use memory::*;
pub use namespaces::*;
pub use node::*;
pub use operations::*;
pub use overview::*;
pub use permissions::*;
pub use replies::*;
pub use verbatim::*;

/// Returns the name that an enum's unit variant has in JSON.
pub fn variant_name(variant: impl serde::Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

//! Writes and restores the files of a running node: scheduled backups, and the snapshot at a stop.
//! It calls the same functions as the routes do.

mod discarded;
pub(crate) mod scheduled;
mod snapshot;
pub(crate) mod transport;

pub use discarded::save_discarded;
pub use snapshot::{OnFailure, check_save, save, saved_namespaces};

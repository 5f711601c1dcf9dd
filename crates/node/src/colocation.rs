//! What a node knows about the keys that are used together (docs/design/colocation.md).
//!
//! Requests leave [`samples`], from which the [`learner`] picks rules. [`crate::mover`] acts on
//! them.

pub mod drain;
pub(crate) mod learner;
pub mod samples;
pub mod size;

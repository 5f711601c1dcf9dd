//! What both ends of a request agree on: arguments, replies, errors, limits and retry rules.
//!
//! This crate knows no shard, session or command handler, so a client can use it without them.
#![forbid(unsafe_code)]

pub mod args;
pub mod buffer_budget;
pub mod client_policy;
pub mod client_request;
pub mod error;
pub mod forward_frame;
pub mod geometry;
pub mod glob;
pub mod invalidation;
pub mod json;
pub mod limits;
pub mod long_double;
pub mod number;
pub mod output;
pub mod score;
pub mod settled;
pub mod shortage;

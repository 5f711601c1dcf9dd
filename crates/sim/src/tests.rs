//! Tests of the simulator itself.

mod models;
mod runs;

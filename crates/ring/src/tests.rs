//! Tests of placement. [`cluster`] checks the placement contract after every change, and each other
//! module covers one area.

extern crate std;

mod cluster;
mod exact;
mod interface;
mod overrides;
mod plans;
mod random;
mod runs;
mod small;

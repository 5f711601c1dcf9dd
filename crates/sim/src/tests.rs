//! Tests of the simulator itself.

mod clocks;
mod models;
mod registers;
mod runs;

//! Tests of the simulator itself.

mod models;
mod registers;
mod runs;

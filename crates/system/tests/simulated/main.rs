//! Tests in simulated time.

#![cfg(test)]

mod clocks;
mod registers;
mod runs;
mod stalls;

//! Instrumentation for the simulator: coverage marks and switchable protocol rules.

pub mod coverage;
pub mod mutants;

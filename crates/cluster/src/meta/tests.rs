//! Tests of the metadata log: scenarios, message validation, the file format, and randomized runs.

mod bytes;
mod disk;
mod histories;
mod random;
mod rules;
mod scenarios;
mod world;

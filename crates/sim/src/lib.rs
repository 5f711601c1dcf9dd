//! A deterministic simulator. It runs hosts, clocks, disks, the network and clients on one thread,
//! in virtual time, from one seed.
//!
//! The simulated programs are [`machine::Machine`]s: state machines that receive the time and an
//! input and return the effects to perform. The [`world::World`] is their I/O layer. It performs
//! those effects on a [`network`], [`disk`]s and [`clock`]s that fail as real ones do. A run
//! depends only on its seed: events are ordered by (time, sequence number), and there are no real
//! clocks, threads or hash-ordered collections.
//!
//! # The model
//!
//! **Time.** There is one true time, which no machine sees. Each host's clock has its own origin,
//! drift within ±4% and wall time. A machine is stepped with its host's clock reading ([`clock`]).
//!
//! **Network.** Connections behave like TCP: while one is open, its frames arrive complete and in
//! order, each with its own delay. A cut link stalls a connection; its frames arrive after the link
//! heals, unless the sender times out first. A reset loses the frames in flight, except for a
//! prefix. The two ends learn of a reset at different times, and one may never learn of it.
//! Reordering occurs only between connections, and duplication only through retries after a reset.
//! Ports that declare their frames to be *datagrams*, which the I/O layer may drop when a queue is
//! full, also lose, duplicate and reorder frames if the profile enables it. Connecting to a live
//! host without a listener is refused. Connecting to a host that is down or partitioned times out
//! ([`network`]).
//!
//! **Hosts.** A process can be killed (peers see their connections close) and a host can lose power
//! (peers see nothing). Both restart with empty memory and whatever the disk kept. A process can
//! also be paused: time passes and its inputs queue up ([`world::World`]).
//!
//! **Disk.** Named files support append, sync and atomic replacement. A crash keeps the synced data
//! and an arbitrary prefix of the rest, possibly with a torn tail ([`disk`]).
//!
//! **Faults.** Each seed has its own mix of fault kinds and rates (swarm testing). Faults occur one
//! at a time or overlap ([`swarm`], [`faults`]).
//!
//! **Checks.** Clients record their operations and outcomes in a [`history::History`], and each
//! key's history must be linearizable ([`check`]). A [`system::System`] adds its own checks after
//! each step and at the end.
//!
//! Bandwidth, congestion and corruption in transit are not modeled. The codec tests cover
//! checksums.
//!
//! This crate must not depend on the `ringhold` crate, sockets, real devices or real clocks.

pub mod check;
pub mod clock;
pub mod cluster;
pub mod coverage;
pub mod digest;
pub mod disk;
pub mod faults;
pub mod history;
mod host;
pub mod machine;
pub mod minimize;
#[cfg(ringhold_mutants)]
pub mod mutants;
pub mod network;
mod queue;
pub mod runner;
pub mod scale;
pub mod scenario;
pub mod seeds;
pub mod selftest;
pub mod swarm;
pub mod system;
pub mod time;
pub mod workload;
pub mod world;

#[cfg(test)]
mod tests;

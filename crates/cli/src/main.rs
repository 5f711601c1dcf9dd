//! The `ringhold` binary. Only this crate records the commit, so a new one recompiles nothing else.

use std::process::ExitCode;

/// Backs the storage engine's memory with huge pages and returns freed memory to the system.
#[global_allocator]
static ALLOCATOR: ringhold::memory::BlockAllocator = ringhold::memory::BlockAllocator;

fn main() -> ExitCode {
    ringhold_subcommands::main(env!("BUILD_COMMIT"))
}

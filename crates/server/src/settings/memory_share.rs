//! The memory for entries as a part of the machine's.

use ringhold_types::quantity::Size;

use super::MEMORY_MIN;

/// Memory that a busy node needs outside `--memory` with the default limits: the program, its
/// buffers, copies of values on their way to other nodes, and the kernel's socket buffers.
const OVERHEAD_MIN: u64 = 160 << 20;

/// The rule by which the memory for entries follows from the size of the machine or container.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum MemoryShare {
    /// Half, or less on a small machine.
    Default {
        /// The `--max-value`, or 0. Within that half, entries get the eight times that it requires.
        value_len_max: u64,
    },
    /// A percentage, in parts per million.
    PerMillion(u32),
}

impl MemoryShare {
    /// Returns the bytes for entries on a machine with `machine` bytes.
    #[must_use]
    pub fn of(self, machine: u64) -> u64 {
        match self {
            Self::Default { value_len_max } => {
                let len = machine.saturating_sub(OVERHEAD_MIN).max(value_len_max.saturating_mul(8));
                len.clamp(machine / 4, machine / 2).max(MEMORY_MIN)
            }
            Self::PerMillion(parts) => Size::PerMillion(parts).of(machine),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_get_less_than_half_of_a_small_machine() {
        let mebibytes = |machine: u64, value_len_max| {
            MemoryShare::Default { value_len_max }.of(machine << 20) >> 20
        };
        assert_eq!([16, 128, 256, 320, 4096].map(|it| mebibytes(it, 0)), [8, 32, 96, 160, 2048]);
        assert_eq!(mebibytes(256, 16 << 20), 128, "--max-value still fits");
    }
}

//! Reads the CPU time of processes from `/proc/PID/stat` (proc(5), fields 14 and 15).

use anyhow::Context;

/// Cumulative CPU time, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cpu {
    /// Time in user mode.
    pub(crate) user_us: f64,
    /// Time in kernel mode.
    pub(crate) system_us: f64,
}

impl Cpu {
    /// Returns the total CPU time of all `pids`.
    ///
    /// # Errors
    ///
    /// Fails if a process has exited or its `stat` file cannot be parsed.
    pub(crate) fn of(pids: &[u32]) -> anyhow::Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let line = std::fs::read_to_string(format!("/proc/{pid}/stat"))
                .with_context(|| format!("cannot read the CPU time of process {pid}"))?;
            let cpu = parse(&line).with_context(|| format!("cannot parse /proc/{pid}/stat"))?;
            sum.user_us += cpu.user_us;
            sum.system_us += cpu.system_us;
        }
        Ok(sum)
    }

    /// Returns the CPU time of this process, all counted as user time. Works without procfs.
    pub(crate) fn own() -> Self {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        Self { user_us: time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3, system_us: 0.0 }
    }

    /// Returns the CPU time used since `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            user_us: self.user_us - earlier.user_us,
            system_us: self.system_us - earlier.system_us,
        }
    }
}

fn parse(line: &str) -> Option<Cpu> {
    // The process name, in parentheses, may itself contain spaces and parentheses.
    let (_, fields) = line.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let tick_us = 1e6 / rustix::param::clock_ticks_per_second() as f64;
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some(Cpu { user_us: user * tick_us, system_us: system * tick_us })
}

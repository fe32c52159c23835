//! Processor time, memory and disk writes of processes, from `/proc`.

use procfs::process::Process;

/// What a process used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The process.
    pub pid: u32,
    /// Processor time, in seconds; 0 if it cannot be read.
    pub cpu_seconds: f64,
    /// Resident bytes.
    pub resident: u64,
    /// Bytes that it caused to be written to disk, in whole pages.
    pub written: u64,
}

impl Usage {
    /// The processor time and the bytes written since `before`, and the memory now.
    pub fn since(self, before: &Usage) -> Usage {
        let cpu_seconds = (self.cpu_seconds - before.cpu_seconds).max(0.0);
        Usage { cpu_seconds, written: self.written.saturating_sub(before.written), ..self }
    }
}

/// Reads a process's usage; zeros if it is gone.
pub fn usage(pid: u32) -> Usage {
    let Ok(process) = Process::new(pid.cast_signed()) else {
        return Usage { pid, ..Usage::default() };
    };
    let ticks = process.stat().map_or(0, |stat| stat.utime + stat.stime);
    Usage {
        pid,
        cpu_seconds: ticks as f64 / procfs::ticks_per_second() as f64,
        resident: process.statm().map_or(0, |pages| pages.resident * procfs::page_size()),
        written: process.io().map_or(0, |io| io.write_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_memory() {
        assert!(usage(std::process::id()).resident > 0);
    }
}

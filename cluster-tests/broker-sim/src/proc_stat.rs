//! Reads the state and the processor times of a process or a thread from `/proc`.

use std::fs;
use std::path::Path;
use std::time::Duration;

/// The unit of the processor times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct ProcStat {
    pub is_runnable: bool,
    pub processor_time: Duration,
    /// The processor time of the child processes that have ended.
    pub children_time: Duration,
}

impl ProcStat {
    /// Reads the file `stat` in a directory such as `/proc/self`.
    pub fn read(directory: &Path) -> Option<Self> {
        let stat = fs::read_to_string(directory.join("stat")).ok()?;
        let after_name: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();

        let ticks = |index: usize| after_name.get(index)?.parse::<u32>().ok();
        let user_and_system = |index: usize| Some(CLOCK_TICK * (ticks(index)? + ticks(index + 1)?));
        Some(Self {
            is_runnable: after_name[0] == "R",
            processor_time: user_and_system(11)?,
            children_time: user_and_system(13)?,
        })
    }
}

//! Tells a flood from ordinary traffic, by how often a driver's groups run.
//!
//! Under a light load a round does little, so wake-ups and syncs are most of its cost. Under a heavy one those are
//! shared anyway, and it pays to gather the work of many groups in one round and of one group in one entry.

/// Runs in a tick from which the load is heavy. A message takes about six on each node, unless it is batched.
const HEAVY_RUNS: usize = 1000;
/// Runs in a tick below which it is light again. Batching lowers the count, and must not end itself by that.
const LIGHT_RUNS: usize = 500;

#[derive(Default)]
pub(super) struct Load {
    runs_in_tick: usize,
    is_heavy: bool,
}

impl Load {
    pub fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    pub fn count_run(&mut self) {
        self.runs_in_tick += 1;
        self.is_heavy |= self.runs_in_tick >= HEAVY_RUNS;
    }

    pub fn tick(&mut self) {
        self.is_heavy &= std::mem::take(&mut self.runs_in_tick) >= LIGHT_RUNS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_between_the_thresholds_stays_what_it_was() {
        let mut load = Load::default();
        let verdicts = [700, 1000, 700, 400, 700].map(|runs| {
            (0..runs).for_each(|_| load.count_run());
            load.tick();
            load.is_heavy()
        });
        assert_eq!(verdicts, [false, true, true, false, false]);
    }
}

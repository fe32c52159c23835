//! The bounded history of one value.

/// Default seconds between samples, and the finest resolution of history. They are taken at multiples of it, so that
/// those of different nodes add up.
pub const INTERVAL_S: u64 = 5;

/// Pairs of (age, resolution) in seconds, youngest first. Older samples are dropped.
#[derive(Debug, Clone, Copy)]
pub struct Retention(pub &'static [(u64, u64)]);

impl Retention {
    /// For nodes and virtual hosts.
    pub const DAY: Retention = Retention(&[(605, 5), (3660, 60), (29_400, 600), (86_400, 1800)]);
    /// For queues and exchanges.
    pub const HOUR: Retention = Retention(&[(65, 5), (605, 30), (3660, 300)]);
    /// For connections and channels.
    pub const TEN_MINUTES: Retention = Retention(&[(65, 5), (605, 120)]);
    /// For flows, which have only a rate.
    pub const RATE: Retention = Retention(&[(5, 5)]);

    fn resolution(self, age: u64) -> Option<u64> {
        self.0.iter().find(|(limit, _)| age <= *limit).map(|(_, resolution)| *resolution)
    }
}

/// Points of (time, value), joined by straight lines. A value that does not change adds none.
#[derive(Debug, Default)]
pub(super) struct Series(Vec<(u64, u64)>);

impl Series {
    /// Adds the sample of `now`. The one before was taken at `previous`.
    pub fn record(&mut self, previous: u64, now: u64, value: u64, retention: Retention) {
        let (last_at, last) = self.0.last().copied().unwrap_or_default();
        if last == value {
            return;
        }
        if last_at != previous {
            // Drop samples that are not older than `previous`, which exist if the wall clock was set back.
            self.0.retain(|(at, _)| *at < previous);
            self.0.push((previous, last));
        }
        self.0.push((now, value));
        self.thin(now, retention);
    }

    fn thin(&mut self, now: u64, retention: Retention) {
        let mut kept = 0;
        for at in 0..self.0.len() {
            let needed = self.0.get(at + 1).is_none_or(|(next, _)| {
                retention.resolution(now - next).is_some_and(|step| kept == 0 || next - self.0[kept - 1].0 > step)
            });
            if needed {
                self.0[kept] = self.0[at];
                kept += 1;
            }
        }
        self.0.truncate(kept);
    }

    /// When the value last changed, if it is still `current`.
    pub fn steady_since(&self, current: u64) -> Option<u64> {
        self.0.last().filter(|(_, value)| *value == current).map(|(at, _)| *at)
    }

    /// Keeps only the last point, so that the next sample is no jump from zero.
    pub fn reset(&mut self) {
        self.0.drain(..self.0.len().saturating_sub(1));
    }

    pub fn at(&self, time: u64) -> u64 {
        let (before, after) = self.0.split_at(self.0.partition_point(|(at, _)| *at <= time));
        match (before.last(), after.first()) {
            (Some(&(start, from)), Some(&(end, to))) => {
                let change = (i128::from(to) - i128::from(from)) * i128::from(time - start) / i128::from(end - start);
                (i128::from(from) + change) as u64
            }
            (before, after) => before.or(after).map_or(0, |(_, value)| *value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampled(until: u64, value: fn(u64) -> u64) -> Series {
        let mut series = Series::default();
        for now in (10..=until).step_by(5) {
            series.record(now - 5, now, value(now), Retention::HOUR);
        }
        series
    }

    #[test]
    fn a_busy_day_takes_few_points_and_keeps_the_last_hour() {
        let series = sampled(86_400, |now| now * 3);
        assert!(series.0.len() <= 64, "{} points", series.0.len());
        assert!((82_800..=86_400).all(|time| series.at(time) == time * 3));
    }

    #[test]
    fn a_burst_is_not_spread_over_the_idle_time_before_it() {
        let series = sampled(3000, |now| now / 1000 * 50);
        assert_eq!([995, 1000, 1995, 2000].map(|time| series.at(time)), [0, 50, 50, 100]);
        assert_eq!(series.0.len(), 6);
    }

    #[test]
    fn samples_go_on_after_the_clock_is_set_back() {
        let mut series = sampled(100, |now| now);
        series.record(45, 50, 105, Retention::HOUR);
        assert_eq!((series.at(45), series.at(50)), (100, 105));
    }
}

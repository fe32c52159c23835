//! Decides when a run is due, and names it.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use warren_metastore::records::{BackupRun, BackupSchedule};

use super::Settings;

/// A claim that was not renewed for this long is void.
const CLAIM_LIFETIME_MS: u64 = 120_000;
const RETRY_DELAY_MS: u64 = 300_000;
/// A recorded time that is further ahead comes from clocks that were wrong, and must not hold up the schedule.
const CLOCK_TOLERANCE_MS: u64 = 120_000;
const NAME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    First,
    Retry,
}

/// The run that the node `me` should claim. It has none under way, so a claim in its name is left from before a crash.
pub fn due(record: &BackupSchedule, settings: &Settings, me: &str, now_ms: u64) -> Option<Due> {
    let is_held = |run: &BackupRun| run.node != me && now_ms.abs_diff(run.updated_ms) < CLAIM_LIFETIME_MS;
    if record.running.as_ref().is_some_and(is_held) {
        return None;
    }

    let Some(last) = &record.last else { return Some(Due::First) };
    let interval_of = |ms: u64| {
        (i128::from(ms) - settings.offset.as_millis() as i128).div_euclid(settings.interval.as_millis().max(1) as i128)
    };
    if interval_of(now_ms) > interval_of(last.started_ms) || last.started_ms > now_ms + CLOCK_TOLERANCE_MS {
        return Some(Due::First);
    }
    (last.error.is_some() && !last.is_retry && now_ms >= last.updated_ms + RETRY_DELAY_MS).then_some(Due::Retry)
}

/// A name such as `20270102T060000Z-4f1c`. Names sort by time.
pub fn name_at(now_ms: u64) -> String {
    let time = Timestamp::from_millisecond(now_ms as i64).unwrap_or_default();
    format!("{}-{:04x}", time.strftime(NAME_FORMAT), warren_env::random::id() as u16)
}

/// When the run of this name began. `None` if no schedule gives such a name.
pub fn time_of(name: &str) -> Option<u64> {
    let time = DateTime::strptime(NAME_FORMAT, name.split_once('-')?.0).ok()?;
    Offset::UTC.to_timestamp(time).ok()?.as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Intervals begin at ten past each hour.
    fn due_at(record: &BackupSchedule, minute: u64) -> Option<Due> {
        let settings =
            Settings { interval: Duration::from_secs(3600), offset: Duration::from_secs(600), ..Settings::default() };
        due(record, &settings, "me", minute * 60_000)
    }

    fn run_at(minute: u64) -> BackupRun {
        let mut run = BackupRun::default();
        run.started_ms = minute * 60_000;
        run.updated_ms = run.started_ms;
        run
    }

    #[test]
    fn each_interval_has_one_run_even_after_the_clocks_went_back() {
        let mut record = BackupSchedule::default();
        assert_eq!(due_at(&record, 70), Some(Due::First));
        record.last = Some(run_at(70));
        assert_eq!([69, 70, 129].map(|minute| due_at(&record, minute)), [None; 3]);
        assert_eq!([5, 130, 9000].map(|minute| due_at(&record, minute)), [Some(Due::First); 3]);
    }

    #[test]
    fn a_failed_run_is_retried_once() {
        let mut record = BackupSchedule::default();
        record.last.insert(run_at(70)).error = Some("full".to_owned());
        assert_eq!([74, 75].map(|minute| due_at(&record, minute)), [None, Some(Due::Retry)]);
        record.last.as_mut().unwrap().is_retry = true;
        assert_eq!([129, 130].map(|minute| due_at(&record, minute)), [None, Some(Due::First)]);
    }

    #[test]
    fn a_claim_ends_when_it_expires_or_its_node_has_restarted() {
        let mut record = BackupSchedule::default();
        record.running = Some(run_at(70));
        assert_eq!([71, 72].map(|minute| due_at(&record, minute)), [None, Some(Due::First)]);
        record.running.as_mut().unwrap().node = "me".to_owned();
        assert_eq!(due_at(&record, 71), Some(Due::First));
    }
}

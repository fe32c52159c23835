//! Rotation of the log file by size and by time.

use std::io;
use std::path::Path;

use jiff::Timestamp;
use jiff::tz::Offset;

/// `log.file.rotation.*`.
#[derive(Clone, Copy, Debug)]
pub struct Rotation {
    /// Bytes at which the file is rotated; 0 for no limit.
    pub size: u64,
    /// When it is rotated.
    pub schedule: Option<Schedule>,
    /// Archives to keep.
    pub count: u64,
}

impl Default for Rotation {
    fn default() -> Self {
        Rotation { size: 0, schedule: None, count: 5 }
    }
}

impl Rotation {
    /// Whether a file of `size` bytes that was last written at `written` is to be rotated before the next line.
    pub fn is_due(&self, size: u64, written: Timestamp, now: Timestamp) -> bool {
        (1..=size).contains(&self.size)
            || size > 0 && self.schedule.is_some_and(|schedule| schedule.fires(written, now))
    }

    /// Moves the file to `FILE.0`, and each archive one number up.
    pub fn archive(&self, file: &Path) -> io::Result<()> {
        let archive = |number: u64| file.with_added_extension(number.to_string());
        for number in (1..self.count).rev().filter(|number| archive(number - 1).exists()) {
            std::fs::rename(archive(number - 1), archive(number))?;
        }
        if self.count == 0 { std::fs::remove_file(file) } else { std::fs::rename(file, archive(0)) }
    }
}

#[derive(Clone, Copy, Debug)]
enum Day {
    Every,
    /// Counted from Sunday as 0.
    OfWeek(i8),
    /// The last one in months that are too short.
    OfMonth(i8),
}

/// Recurring times in UTC.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    day: Day,
    /// `None` is every hour.
    hour: Option<i8>,
    minute: i8,
}

impl Schedule {
    /// Parses newsyslog's notation: `$H30`, `$D0`, `$W0D23`, `$M1D0`, `$MLD0`.
    pub fn parse(text: &str) -> Option<Schedule> {
        let text = text.to_uppercase().replace("ML", "M31");
        let mut rest = text.strip_prefix('$').filter(|rest| !rest.is_empty())?;
        let mut schedule = Schedule { day: Day::Every, hour: (!rest.starts_with('H')).then_some(0), minute: 0 };
        while !rest.is_empty() {
            let (unit, after) = rest.split_at_checked(1)?;
            rest = after.trim_start_matches(|c: char| c.is_ascii_digit());
            match (unit, after[..after.len() - rest.len()].parse().ok()?) {
                ("M", day @ 1..=31) => schedule.day = Day::OfMonth(day),
                ("W", day @ 0..=6) => schedule.day = Day::OfWeek(day),
                ("D", hour @ 0..=23) => schedule.hour = Some(hour),
                ("H", minute @ 0..=59) => schedule.minute = minute,
                _ => return None,
            }
        }
        Some(schedule)
    }

    /// Whether one of its times is later than `after` and no later than `until`.
    fn fires(self, after: Timestamp, until: Timestamp) -> bool {
        let minutes = after.as_second() / 60 + 1..=until.as_second() / 60;
        minutes.filter_map(|minute| Timestamp::from_second(minute * 60).ok()).any(|time| {
            let time = Offset::UTC.to_datetime(time);
            let is_day = match self.day {
                Day::Every => true,
                Day::OfWeek(day) => time.weekday().to_sunday_zero_offset() == day,
                Day::OfMonth(day) => time.day() == day.min(time.days_in_month()),
            };
            is_day && self.hour.is_none_or(|hour| hour == time.hour()) && self.minute == time.minute()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_fires_first_at_its_next_time() {
        let monday: Timestamp = "2026-02-02T10:40:00Z".parse().unwrap();
        for (text, next) in [("$H30", "02T11:30"), ("$D0", "03T00:00"), ("$W0D23", "08T23:00"), ("$MLD6", "28T06:00")] {
            let next: Timestamp = format!("2026-02-{next}:00Z").parse().unwrap();
            let before = Timestamp::from_second(next.as_second() - 1).unwrap();
            let schedule = Schedule::parse(text).unwrap();
            assert!(schedule.fires(monday, next) && !schedule.fires(monday, before), "{text}");
        }
        for text in ["daily", "$", "$D24", "$D", "$é"] {
            assert!(Schedule::parse(text).is_none(), "{text}");
        }
    }
}

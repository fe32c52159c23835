//! Remembers that the wall clock has gone back, so that its correction is not taken for an outage.
//!
//! A *skew* is a wall clock minus cluster time. It stays the same while nobody sets that clock.

use super::COARSE_TOLERANCE_MS;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Setback {
    /// The skew that the clock would have if it had not gone back.
    highest_ms: i64,
    /// That skew when this process started. A new node has none until its first look at the clocks.
    initial_ms: Option<i64>,
    /// The clock was behind at a boot, and still is. It has hidden that outage, so nobody knows how far behind it is.
    is_unbounded: bool,
}

impl Setback {
    pub fn new(highest_ms: i64, is_unbounded: bool) -> Self {
        Setback { highest_ms, initial_ms: Some(highest_ms), is_unbounded }
    }

    pub fn highest_ms(self) -> i64 {
        self.highest_ms
    }

    pub fn is_unbounded(self) -> bool {
        self.is_unbounded
    }

    pub fn observe(&mut self, skew_ms: i64) {
        let initial_ms = *self.initial_ms.get_or_insert(skew_ms);
        let is_near = |ms: i64| skew_ms.abs_diff(ms) <= COARSE_TOLERANCE_MS;
        // A clock that returns to the very second at which it began was ahead meanwhile, and is not behind now.
        let is_undone = !self.is_unbounded && (is_near(initial_ms) || is_near(0));

        if skew_ms > self.highest_ms || is_near(self.highest_ms) || is_undone {
            self.highest_ms = skew_ms;
            self.is_unbounded = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn after(mut setback: Setback, skews: &[i64]) -> (i64, bool) {
        skews.iter().for_each(|skew_ms| setback.observe(*skew_ms));
        (setback.highest_ms, setback.is_unbounded)
    }

    #[test]
    fn a_clock_is_behind_until_it_has_caught_up() {
        assert_eq!(after(Setback::default(), &[0, -DAY]), (0, false));
        assert_eq!(after(Setback::new(0, true), &[-9 * DAY, -DAY]), (0, true));
        assert_eq!(after(Setback::new(0, true), &[-9 * DAY, 3 * DAY]), (3 * DAY, false));
    }

    #[test]
    fn the_clock_of_a_new_node_has_not_gone_back() {
        assert_eq!(after(Setback::default(), &[-DAY]), (-DAY, false));
    }

    #[test]
    fn undoing_a_step_forward_is_no_setback() {
        assert_eq!(after(Setback::new(DAY, false), &[9 * DAY, DAY]), (DAY, false));
        assert_eq!(after(Setback::new(DAY, false), &[9 * DAY, 2 * DAY]), (9 * DAY, false));
    }
}

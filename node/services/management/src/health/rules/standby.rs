//! The findings about a warm standby: its lag, and a drill that has not ended.

use super::Rules;
use crate::health::Problem;
use crate::standby::State;

/// A standby's lag from which it counts as behind. An election on either side takes a few seconds.
const MAX_STANDBY_LAG_SECONDS: f64 = 30.0;

impl Rules<'_> {
    pub(super) fn standby(&mut self) {
        let Some(lag) = &self.health.standby else { return };
        let is_behind =
            lag.error.is_some() || (lag.state != State::Copying && lag.lag_seconds >= MAX_STANDBY_LAG_SECONDS);
        let (problem, remedy) = if is_behind {
            (Problem::StandbyBehind, "Look for the error, or for the queues that hold it up:")
        } else {
            (Problem::Standby, "See what it covers:")
        };

        let reason = format!(
            "This cluster is a warm standby ({}), {:.1} s and {} bytes behind. It refuses clients of the followed virtual hosts.",
            <&str>::from(lag.state),
            lag.lag_seconds,
            lag.lag_bytes
        );
        self.add(problem, &[], &[], reason, remedy, "warren standby status".to_owned());
    }

    pub(super) fn drill(&mut self) {
        let Some(lag) = self.health.drill_lag_seconds.filter(|_| self.health.standby.is_none()) else { return };
        let reason = format!("This standby is promoted for a drill, and has copied nothing for {lag:.0} s.");
        let remedy = "End the drill, which discards its changes:";
        self.add(Problem::StandbyDrill, &[], &[], reason, remedy, "warren standby follow URL --discard".to_owned());
    }
}

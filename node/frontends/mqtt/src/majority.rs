//! Distinguishes a metadata election, which is worth waiting for, from a lasting loss of the majority.

use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

use crate::retained::STORE_TIMEOUT;
use crate::service::Mqtt;

/// How long the majority is waited for while most nodes are down. A node that resumes after a stall finds them so.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The most that the time between two checks adds to an outage. A longer gap is a stall of this process, which says
/// nothing about the other nodes.
const MAX_COUNTED_GAP: Duration = CHECK_INTERVAL.saturating_mul(2);
/// After a gap this long the majority may have been back in between, so a new outage begins.
const MAX_GAP: Duration = Duration::from_secs(1);

/// How long the majority has been seen to be missing, and when that was last checked.
#[derive(Default)]
pub struct Outage(Mutex<Option<(Duration, Instant)>>);

impl Outage {
    fn observe(&self, missing: bool, now: Instant) -> Option<Duration> {
        let mut state = self.0.lock();
        let lasted = match state.map(|(lasted, checked)| (lasted, now.saturating_duration_since(checked))) {
            Some((lasted, gap)) if gap < MAX_GAP => lasted + gap.min(MAX_COUNTED_GAP),
            _ => Duration::ZERO,
        };
        *state = missing.then_some((lasted, now));
        missing.then_some(lasted)
    }
}

impl Mqtt {
    /// For how long the metadata has had no majority, as far as anyone has watched it.
    pub(crate) fn outage(&self) -> Option<Duration> {
        self.outage.observe(!self.broker.metadata().has_majority(), Instant::now())
    }

    /// Watches an outage until it ends, so that clients who come during it do not each wait anew.
    pub(crate) async fn majority_returns(&self) {
        while self.outage().is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Resolves once the majority has been missing for as long as `timeout` says.
    pub(crate) async fn outage_lasts(&self, timeout: impl Fn() -> Duration) {
        while self.outage().is_none_or(|outage| outage < timeout()) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Resolves once the majority is not worth a client's wait.
    pub(crate) async fn majority_lost(&self) {
        self.outage_lasts(|| {
            let nodes = self.broker.metadata().nodes();
            let up = nodes.iter().filter(|node| self.broker.queue_transport().is_up(node.id)).count();
            if up * 2 > nodes.len() { STORE_TIMEOUT } else { RECONNECT_TIMEOUT }
        })
        .await;
    }

    /// Abandons `work` when the majority is lost, and does not begin it if it is.
    pub(crate) async fn with_majority<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.majority_lost() => None,
            result = work => Some(result),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the last of these checks, in milliseconds from the start, finds.
    fn lasted(checks: &[(u64, bool)]) -> Option<u128> {
        let outage = Outage::default();
        let start = Instant::now();
        let found = checks.iter().map(|(ms, missing)| outage.observe(*missing, start + Duration::from_millis(*ms)));
        found.fold(None, |_, last| last).map(|lasted| lasted.as_millis())
    }

    #[test]
    fn an_outage_lasts_while_it_is_watched() {
        assert_eq!(lasted(&[(0, true), (100, true), (250, true)]), Some(250));
        assert_eq!(lasted(&[(0, true), (100, false)]), None);
        assert_eq!(lasted(&[(0, true), (100, false), (200, true)]), Some(0));
    }

    #[test]
    fn two_short_outages_are_not_one_long_one() {
        assert_eq!(lasted(&[(0, true), (100, true), (3000, true)]), Some(0));
    }

    #[test]
    fn a_stall_of_this_node_is_no_outage() {
        assert_eq!(lasted(&[(0, true), (900, true)]), Some(200));
    }
}

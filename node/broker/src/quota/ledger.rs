//! The quotas, and each node's latest report of their use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use super::Usage;

/// A report that is not renewed for this long no longer counts. It is three times the longest interval.
const REPORT_TTL: Duration = Duration::from_secs(15);

/// Bytes by virtual host, in the queues that one node leads.
pub(super) type Shares = BTreeMap<String, u64>;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    limits: BTreeMap<Arc<str>, u64>,
    reports: BTreeMap<NodeId, (Instant, Shares)>,
}

impl Ledger {
    /// A negative value means no quota.
    pub fn set_limit(&mut self, vhost: &Arc<str>, setting: Option<i64>) {
        match setting.and_then(|limit| u64::try_from(limit).ok()) {
            Some(limit) => self.limits.insert(Arc::clone(vhost), limit),
            None => self.limits.remove(vhost),
        };
    }

    /// Replaces a node's report.
    pub fn record(&mut self, node: NodeId, shares: Shares, now: Instant) {
        self.reports.insert(node, (now, shares));
    }

    /// Drops old reports and those of nodes that are down. Other nodes lead their queues now, which would count twice.
    pub fn expire(&mut self, now: Instant, is_up: impl Fn(NodeId) -> bool) {
        self.reports.retain(|node, (received, _)| is_up(*node) && now < *received + REPORT_TTL);
    }

    pub fn usage(&self, vhost: &str) -> Option<Usage> {
        let limit = *self.limits.get(vhost)?;
        let shares = self.reports.values().filter_map(|(_, shares)| shares.get(vhost));
        Some(Usage { limit, used: shares.fold(0, |sum, bytes| bytes.saturating_add(sum)) })
    }

    pub fn all(&self) -> impl Iterator<Item = (Arc<str>, Usage)> {
        self.limits.keys().filter_map(|vhost| Some((Arc::clone(vhost), self.usage(vhost)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop(bytes: u64) -> Shares {
        Shares::from([("shop".to_owned(), bytes)])
    }

    #[test]
    fn the_latest_reports_of_running_nodes_add_up() {
        let mut ledger = Ledger::default();
        let start = Instant::now();
        ledger.set_limit(&"shop".into(), Some(100));
        ledger.record(NodeId(1), shop(90), start);
        ledger.record(NodeId(1), shop(60), start);
        ledger.record(NodeId(2), shop(40), start);
        assert_eq!(ledger.usage("shop"), Some(Usage { limit: 100, used: 100 }));
        assert!(ledger.usage("shop").unwrap().is_reached());

        ledger.expire(start, |node| node == NodeId(1));
        assert_eq!(ledger.usage("shop").unwrap().used, 60);
        ledger.expire(start + REPORT_TTL, |_| true);
        assert_eq!(ledger.usage("shop").unwrap().used, 0);
    }

    #[test]
    fn zero_allows_nothing_and_a_negative_value_is_no_quota() {
        let mut ledger = Ledger::default();
        ledger.set_limit(&"shop".into(), Some(0));
        assert!(ledger.usage("shop").unwrap().is_reached());
        ledger.set_limit(&"shop".into(), Some(-1));
        assert_eq!(ledger.usage("shop"), None);
    }
}

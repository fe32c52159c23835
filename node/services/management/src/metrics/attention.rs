//! The counts of `list_attention` as a metric.

use std::time::Duration;

use serde_json::json;

use super::page::{Page, labels};
use crate::Process;
use crate::attention::{self, Finding, Problem, Scope, Thresholds};

/// The listing can wait twice for a hanging node. Prometheus gives up after ten seconds, and would then lose the
/// cluster's health too, just when it matters.
const TIMEOUT: Duration = Duration::from_secs(6);

/// The findings in all virtual hosts, or `None` if they are not known in time.
pub async fn findings(process: &dyn Process) -> Option<Vec<Finding>> {
    let listing = attention::list(process, Scope::Vhosts(&|_| true), Thresholds::default(), attention::Reader::Nobody);
    Some(tokio::time::timeout(TIMEOUT, listing).await.ok()?.ok()?.items)
}

pub fn write(page: &mut Page, findings: &[Finding]) {
    let counts = Problem::ALL.map(|problem| {
        let count = findings.iter().filter(|finding| finding.problem == problem).count();
        (labels(&[("problem", json!(problem).as_str().unwrap_or_default())]), count as u64)
    });
    page.metric("warren_attention_findings", "Queues, exchanges and virtual hosts that need attention.", counts);
}

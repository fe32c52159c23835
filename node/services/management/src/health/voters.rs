//! Reports that the loss of one zone would stop the metadata store.

use warren_broker::placement::Weakness;

use super::{Finding, GroupName, Health, Problem};

impl Health {
    pub(super) fn weak_voters(&self) -> Option<Finding> {
        let remedy = match self.metadata_weakness? {
            Weakness::Crowded => "The votes are spread once all nodes are upgraded and in service. Watch them with:",
            Weakness::TwoZones => "Add nodes in a third zone, and the votes will spread. Watch them with:",
            Weakness::Oversized(_) | Weakness::SingleReplica => {
                "Add nodes in the other zones, and the votes will spread. Watch them with:"
            }
        };
        Some(Finding {
            problem: Problem::WeakPlacement,
            severity: Problem::WeakPlacement.severity(),
            nodes: Vec::new(),
            queues: vec![GroupName::metadata()],
            queue_count: 1,
            reason: "The metadata store stops with one zone, which has half of its voters or more.".to_owned(),
            remedy,
            command: "warren ctl metadata_store_status".to_owned(),
        })
    }
}

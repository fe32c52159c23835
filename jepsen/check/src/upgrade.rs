//! A rolling upgrade: every node comes back, and new features are refused beside an old node and accepted in the end.

use serde::{Deserialize, Serialize};

use crate::outcome::CheckResult;
use crate::record::Record;

/// The `f` of a record that holds a [`Step`].
pub const WORD: &str = "upgrade-step";
/// The feature flag that the previous release lacks. A refusal must name it.
pub const FLAG: &str = "warren_0.11.0";

/// The part of an upgrade that a step belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// A node is restarted with another program.
    Restart,
    /// A new node is asked for a new feature while an old one runs.
    Mixed,
    /// All nodes are new.
    Upgraded,
}

/// Something that the operator did.
#[derive(Debug, Serialize, Deserialize)]
pub struct Step {
    /// When.
    pub stage: Stage,
    /// The node, from 0.
    pub node: usize,
    /// The request, or the program.
    pub what: String,
    /// Why it failed.
    pub error: Option<String>,
}

impl Step {
    /// Whether it ended as its stage requires.
    pub fn is_right(&self) -> bool {
        match self.stage {
            Stage::Mixed => self.error.as_ref().is_some_and(|error| error.contains(FLAG)),
            Stage::Restart | Stage::Upgraded => self.error.is_none(),
        }
    }
}

/// Judges the steps of a history.
pub fn check(history: &[Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut stages = Vec::new();
    for record in history.iter().filter(|record| record.f == WORD) {
        match Step::deserialize(&record.value) {
            Ok(step) if step.is_right() => stages.push(step.stage),
            _ => outcome.wrong(format!("unexpected result: {}", record.value), record.index),
        }
    }
    if !(stages.contains(&Stage::Mixed) && stages.contains(&Stage::Upgraded)) {
        outcome.unsure("the upgrade was not completed");
    }
    outcome.tell("steps", stages.len());
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Validity;
    use crate::record::{Actor, Kind};

    fn verdict_for(mixed: Option<&str>, upgraded: Option<&str>) -> Validity {
        let history = [("mixed", mixed), ("upgraded", upgraded)].map(|(stage, error)| {
            let step = json!({"stage": stage, "node": 0, "what": "Stream", "error": error});
            Record::new(Actor::Nemesis, Kind::Info, WORD, step)
        });
        check(&history).valid
    }

    #[test]
    fn a_feature_must_be_refused_clearly_and_accepted_later() {
        assert_eq!(verdict_for(Some(FLAG), None), Validity::Valid);
        assert_eq!(verdict_for(None, None), Validity::Invalid);
        assert_eq!(verdict_for(Some("internal error"), None), Validity::Invalid);
        assert_eq!(verdict_for(Some(FLAG), Some(FLAG)), Validity::Invalid);
        assert_eq!(check(&[]).valid, Validity::Unknown);
    }
}

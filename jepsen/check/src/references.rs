//! Nothing that one export shows refers to something that it does not show.

use std::collections::BTreeSet;

use serde_json::Value;

use super::outcome::CheckResult;
use super::spans::texts;
use crate::record::{Kind, Record};

/// Names that exist without being declared.
fn is_built_in(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

/// Whether every export is of one moment. An auto-delete exchange is bound once, so that without a binding it should be
/// gone; one that was just declared is not bound yet, so it counts from the reply to its binding on. An export is a
/// local read, so that holds only on the node that gave the reply.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut auto_delete = BTreeSet::new();
    let mut bound = BTreeSet::new();
    for record in records.iter().filter(|record| record.kind == Kind::Ok) {
        match record.f.as_str() {
            "declare" => {
                let name = record.value["name"].as_str().unwrap_or("");
                let kind = &record.value["kind"];
                if record.value["auto_delete"] == true {
                    auto_delete.insert(name);
                }
                if let (true, Some((source, _))) = (kind == "binding", name.split_once("->")) {
                    bound.insert((source, record.node, record.index));
                }
            }
            "export" => export(record, records, &auto_delete, &bound, &mut outcome),
            _ => {}
        }
    }
    if outcome.count("exports") == 0 {
        outcome.unsure("nothing was exported");
    } else if outcome.count("bindings") == 0 {
        outcome.unsure("no export shows a binding");
    }
    outcome
}

fn export(
    record: &Record,
    records: &[&Record],
    auto_delete: &BTreeSet<&str>,
    bound: &BTreeSet<(&str, Option<usize>, u64)>,
    outcome: &mut CheckResult,
) {
    outcome.add("exports", 1);
    let exchanges: BTreeSet<&str> = texts(&record.value, "exchanges").into_iter().collect();
    let queues: BTreeSet<&str> = texts(&record.value, "queues").into_iter().collect();
    let mut sources = BTreeSet::new();
    for binding in record.value["bindings"].as_array().into_iter().flatten() {
        outcome.add("bindings", 1);
        let end = |at: usize| binding.get(at).and_then(Value::as_str).unwrap_or("");
        let source = end(0);
        let destination = end(1);
        sources.insert(source);
        if !is_built_in(source) && !exchanges.contains(source) {
            outcome.wrong(format!("an export shows a binding from {source}, which it does not show"), record.index);
        }
        if !queues.contains(destination) && !exchanges.contains(destination) {
            outcome.wrong(format!("an export shows a binding to {destination}, which it does not show"), record.index);
        }
    }
    let asked = asked(record, records);
    for exchange in exchanges.intersection(auto_delete).filter(|exchange| !sources.contains(*exchange)) {
        if bound.iter().any(|(source, node, at)| source == exchange && *node == record.node && *at < asked) {
            outcome
                .wrong(format!("an export shows {exchange}, which should be gone with its last binding"), record.index);
        }
    }
}

/// When an export was asked for.
fn asked(export: &Record, records: &[&Record]) -> u64 {
    let begin = |record: &&&Record| {
        record.process == export.process
            && record.f == "export"
            && record.kind == Kind::Invoke
            && record.index < export.index
    };
    records.iter().rev().find(begin).map_or(export.index, |record| record.index)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::outcome::Validity;
    use crate::record::Actor;

    #[test]
    fn only_another_node_may_export_an_exchange_from_before_its_binding() {
        for (exporter, expected) in [(0, Validity::Invalid), (1, Validity::Valid)] {
            let steps = [
                (0, "declare", json!({"kind": "exchange", "name": "x", "auto_delete": true})),
                (0, "declare", json!({"kind": "binding", "name": "x->q"})),
                (exporter, "export", json!({"exchanges": ["x"], "queues": ["q"], "bindings": [["amq.direct", "q"]]})),
            ];
            let record = |(index, (node, f, value))| Record {
                index,
                node: Some(node),
                ..Record::new(Actor::Process(0), Kind::Ok, f, value)
            };
            let records: Vec<_> = (0..).zip(steps).map(record).collect();
            assert_eq!(check(&records.iter().collect::<Vec<_>>()).valid, expected);
        }
    }
}

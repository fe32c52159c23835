//! Alarms in the words of rabbitmq-diagnostics.

use serde_json::{Value, json};

use super::{Call, format};
use crate::process::exit::Exit;

/// What is asked of the alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Which there are.
    List,
    /// Whether there are any: then the check fails.
    Check,
    /// Whether the node itself has any.
    CheckLocal,
}

/// An alarm for people.
pub fn line(alarm: &Value) -> String {
    let resource = alarm["resource"].as_str().unwrap_or_default();
    let node = alarm["node"].as_str().unwrap_or_default();
    of(resource, node)
}

/// An alarm of a node for people.
pub fn of(resource: &str, node: &str) -> String {
    match resource {
        "memory" => format!("Memory alarm on node {node}"),
        "disk" => format!("Free disk space alarm on node {node}"),
        other => format!("Alarm for {other} on node {node}"),
    }
}

/// Asks the node, prints what it knows, and fails where a check does.
pub async fn run(call: &Call, question: Question) -> Exit {
    let value = match call.call(call.command.name, call.timeout).await {
        Ok(reply) => match &reply.refusal {
            Some(refusal) => return call.refused(refusal),
            None => reply.value,
        },
        Err(failure) => return call.failed(&failure),
    };
    let node = call.target.node.as_str();
    let alarms = value["alarms"].as_array().into_iter().flatten();
    let (local, global): (Vec<&Value>, Vec<&Value>) = alarms.partition(|alarm| alarm["node"] == node);
    let found = Found { node, local: lines(&local), global: lines(&global) };
    let fails = found.fails(question);
    if call.formatter().is_for_programs() {
        let document = found.document(question);
        super::print(&format::document(call.formatter(), &document));
        if fails {
            call.repeat_failure(&document);
        }
    } else if fails {
        if !call.globals.silent {
            complain!("Error:\n{}", found.text(question));
        }
    } else if question == Question::List || !call.globals.silent {
        super::print(&format::text(call.formatter(), &found.text(question)));
    }
    if fails { Exit::Unavailable } else { Exit::Ok }
}

fn lines(alarms: &[&Value]) -> Vec<String> {
    alarms.iter().map(|alarm| line(alarm)).collect()
}

/// The alarms that a node knows, as lines.
struct Found<'a> {
    node: &'a str,
    local: Vec<String>,
    /// Those of other nodes.
    global: Vec<String>,
}

impl Found<'_> {
    fn is_empty(&self, question: Question) -> bool {
        self.local.is_empty() && (question == Question::CheckLocal || self.global.is_empty())
    }

    fn fails(&self, question: Question) -> bool {
        question != Question::List && !self.is_empty(question)
    }

    fn text(&self, question: Question) -> String {
        let node = self.node;
        match (self.is_empty(question), question) {
            (true, Question::CheckLocal) => format!("Node {node} reported no local alarms"),
            (true, _) => format!("Node {node} reported no alarms, local or clusterwide"),
            (false, Question::CheckLocal) => self.local.join("\n"),
            (false, _) => [&self.local[..], &self.global].concat().join("\n"),
        }
    }

    fn document(&self, question: Question) -> Value {
        let node = self.node;
        let local = &self.local;
        let global = &self.global;
        match (self.is_empty(question), question) {
            (true, Question::List) => json!({"result": "ok", "node": node, "alarms": []}),
            (true, _) => json!({"result": "ok"}),
            (false, Question::CheckLocal) => {
                json!({"result": "error", "local": local, "message": format!("Node {node} reported local alarms")})
            }
            (false, _) => json!({
                "result": if question == Question::List { "ok" } else { "error" },
                "local": local,
                "global": global,
                "message": format!("Node {node} reported alarms"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(local: &[&str], global: &[&str]) -> Found<'static> {
        let lines = |resources: &[&str], node: &str| resources.iter().map(|resource| of(resource, node)).collect();
        Found { node: "a@h", local: lines(local, "a@h"), global: lines(global, "b@h") }
    }

    #[test]
    fn a_check_fails_for_what_it_looks_at() {
        let elsewhere = found(&[], &["disk"]);
        assert!(elsewhere.fails(Question::Check) && !elsewhere.fails(Question::CheckLocal));
        assert!(!elsewhere.fails(Question::List));
        assert_eq!(elsewhere.text(Question::Check), "Free disk space alarm on node b@h");
        assert_eq!(elsewhere.text(Question::CheckLocal), "Node a@h reported no local alarms");
        let both = found(&["memory"], &["disk"]);
        assert!(both.fails(Question::CheckLocal));
        assert_eq!(both.text(Question::List), "Memory alarm on node a@h\nFree disk space alarm on node b@h");
        assert_eq!(both.text(Question::CheckLocal), "Memory alarm on node a@h");
    }

    #[test]
    fn documents_have_the_keys_of_rabbitmq_diagnostics() {
        let none = found(&[], &[]);
        assert_eq!(none.document(Question::Check), json!({"result": "ok"}));
        assert_eq!(none.document(Question::List), json!({"result": "ok", "node": "a@h", "alarms": []}));
        let one = found(&["memory"], &[]);
        let local = ["Memory alarm on node a@h"];
        let all = json!({"result": "error", "local": local, "global": [], "message": "Node a@h reported alarms"});
        assert_eq!(one.document(Question::Check), all);
        assert_eq!(one.document(Question::List)["result"], "ok");
        let own = json!({"result": "error", "local": local, "message": "Node a@h reported local alarms"});
        assert_eq!(one.document(Question::CheckLocal), own);
    }
}

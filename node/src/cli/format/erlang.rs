//! The cluster's status as an Erlang term, in which provisioning tools such as Chef search with patterns.

use serde_json::Value;
use warren_terms::Term;

/// The members of RabbitMQ's term that those tools read. Their patterns allow no space after a comma.
pub fn cluster_status(status: &Value) -> String {
    let name = term(warren_terms::Value::Text(status["cluster_name"].as_str().unwrap_or_default().to_owned()));
    let partitions = status["partitions"].as_object().into_iter().flatten();
    let partitions = list(partitions.map(|(node, others)| format!("{{{},{}}}", atom(node), atoms(others))));

    let alarms_of = |node: &str| {
        let own = items(&status["alarms"]).filter(|alarm| alarm["node"] == node);
        format!("{{{},{}}}", atom(node), list(own.filter_map(|alarm| alarm["resource"].as_str()).map(atom)))
    };
    let alarms = list(items(&status["running_nodes"]).filter_map(Value::as_str).map(alarms_of));

    let members = [
        format!("{{nodes,[{{disc,{}}}]}}", atoms(&status["disk_nodes"])),
        format!("{{running_nodes,{}}}", atoms(&status["running_nodes"])),
        format!("{{cluster_name,<<{name}>>}}"),
        format!("{{partitions,{partitions}}}"),
        format!("{{alarms,{alarms}}}"),
    ];
    format!("[{}]\n", members.join(",\n "))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

fn atoms(names: &Value) -> String {
    list(items(names).filter_map(Value::as_str).map(atom))
}

fn atom(name: &str) -> String {
    term(warren_terms::Value::Atom(name.to_owned()))
}

fn term(value: warren_terms::Value) -> String {
    Term { line: 1, value }.to_string()
}

//! `eval`: there is no Erlang to evaluate, so only the fixed expressions of common probes are answered.

use serde_json::Value;

use super::Call;
use crate::exit::Exit;

/// What an expression asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    ReachedTargetSize,
    IsRunning,
    NodeName,
    /// Fails unless the node is running and has no alarm.
    IsHealthy,
}

/// The expressions, without white space.
const PROBES: &[(&str, Probe)] = &[
    ("rabbit_nodes:reached_target_cluster_size().", Probe::ReachedTargetSize),
    ("rabbit:is_booted().", Probe::IsRunning),
    ("rabbit:is_booted(node()).", Probe::IsRunning),
    ("rabbit:is_running().", Probe::IsRunning),
    ("rabbit:is_running(node()).", Probe::IsRunning),
    ("node().", Probe::NodeName),
    (
        "{true,rabbit_app_booted_and_running}={rabbit:is_booted(node()),rabbit_app_booted_and_running},\
         {[],no_alarms}={rabbit:alarms(),no_alarms},[]/=rabbit_networking:active_listeners(),rabbitmq_node_is_healthy.",
        Probe::IsHealthy,
    ),
];

/// Prints the expression's value as an Erlang term.
pub async fn run(call: &Call) -> Exit {
    let words = call.args["expression"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let Some(probe) = recognise(&words.collect::<String>()) else {
        let known: Vec<&str> =
            PROBES.iter().filter(|(_, probe)| *probe != Probe::IsHealthy).map(|(text, _)| *text).collect();
        complain!("Error:\nthis expression is not available in Warren, which answers only:\n{}", known.join("\n"));
        return Exit::Usage;
    };
    match evaluate(call, probe).await {
        Ok(term) => {
            say!("{term}");
            Exit::Ok
        }
        Err(exit) => exit,
    }
}

fn recognise(expression: &str) -> Option<Probe> {
    let compact: String = expression.split_whitespace().collect();
    PROBES.iter().find(|(text, _)| *text == compact).map(|(_, probe)| *probe)
}

async fn evaluate(call: &Call, probe: Probe) -> Result<String, Exit> {
    let node = call.target.node.as_str();
    let is_running = ask(call, "is_running").await?["running"] == true;
    match probe {
        Probe::ReachedTargetSize => Ok(ask(call, "has_reached_target_cluster_size").await?["reached"].to_string()),
        Probe::IsRunning => Ok(is_running.to_string()),
        Probe::NodeName => Ok(atom(node)),
        Probe::IsHealthy if !is_running => Err(mismatch("{false,rabbit_app_booted_and_running}")),
        Probe::IsHealthy => {
            let reply = ask(call, "alarms").await?;
            let own = reply["alarms"].as_array().into_iter().flatten().filter(|alarm| alarm["node"] == node);
            let resources: Vec<&str> = own.filter_map(|alarm| alarm["resource"].as_str()).collect();
            if resources.is_empty() {
                Ok("rabbitmq_node_is_healthy".to_owned())
            } else {
                Err(mismatch(&format!("{{[{}],no_alarms}}", resources.join(","))))
            }
        }
    }
}

async fn ask(call: &Call, command: &str) -> Result<Value, Exit> {
    let reply = call.call(command, call.timeout).await.map_err(|failure| call.failed(&failure))?;
    reply.refusal.map_or(Ok(reply.value), |refusal| Err(call.refused(&refusal)))
}

fn mismatch(term: &str) -> Exit {
    complain!("Error:\n{{badmatch,{term}}}");
    Exit::Unavailable
}

/// A node's name as Erlang prints it.
fn atom(name: &str) -> String {
    let is_bare = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '@');
    if is_bare { name.to_owned() } else { format!("'{name}'") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_does_not_matter_and_everything_else_does() {
        assert_eq!(recognise(" rabbit:is_running( node() ).\n"), Some(Probe::IsRunning));
        assert_eq!(recognise("rabbit:is_running(other@host)."), None);
        assert_eq!(recognise("node(), rabbit:stop()."), None);
    }

    #[test]
    fn a_name_is_quoted_where_erlang_quotes_it() {
        assert_eq!(atom("rabbit@mq1"), "rabbit@mq1");
        assert_eq!(atom("rabbit@mq-0.mq"), "'rabbit@mq-0.mq'");
    }
}

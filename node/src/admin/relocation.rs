//! Commands that move replicas: `rebalance --replicas` and `decommission`.

use serde_json::json;
use warren_broker::Broker;
use warren_management::Result;
use warren_management::relocation::{self, Wish};
use warren_management::wire::Request;

use super::dispatch::Call;
use super::response::{CommandResult, reply, rows_with_warnings, value};
use super::{OPERATOR, invalid, queues};
use crate::config::settings::NodeName;

pub async fn start(call: Call<'_>) -> CommandResult {
    reply(relocation::start(call.broker()?, OPERATOR, wish(call)?).await)
}

pub async fn plan(call: Call<'_>) -> CommandResult {
    let plan = relocation::plan(call.broker()?, OPERATOR, wish(call)?).await?;
    rows_with_warnings(plan.moves, plan.warnings)
}

pub fn list(broker: &Broker) -> CommandResult {
    let status = relocation::status(broker);
    let mut warnings = broker.relocations().stalled_moves();
    if warnings.is_empty() && status.waiting.is_some() {
        warnings.push(status.describe());
    }
    rows_with_warnings(relocation::under_way(broker), warnings)
}

pub async fn cancel(broker: &Broker) -> CommandResult {
    let text = if relocation::cancel(broker, OPERATOR).await? {
        relocation::status(broker).describe()
    } else {
        "No rebalance of replicas or decommission is running".to_owned()
    };
    value(json!({"text": text, "warnings": broker.relocations().stalled_moves()}))
}

fn wish(Call { state, request, .. }: Call<'_>) -> Result<Wish> {
    match request.optional("type") {
        Some("all" | "classic" | "quorum" | "stream") => Ok(Wish::Rebalance(queues::selector(request)?)),
        Some(other) => Err(invalid(format!("type must be `all`, `classic`, `quorum` or `stream`, not `{other}`"))),
        None => Ok(Wish::Decommission {
            nodes: leaving_nodes(request, state.configuration.node.host())?,
            allows_fewer: request.flag("allow-fewer-replicas"),
            accepts_loss: request.flag("i-accept-data-loss"),
        }),
    }
}

/// The full names of the nodes to decommission. A name without a host gets `own_host`.
fn leaving_nodes(request: &Request, own_host: &str) -> Result<Vec<String>> {
    let mut names = request.list("more-members");
    names.push(request.text("member")?.to_owned());
    let parsed = names.iter().map(|name| NodeName::parse(name, own_host));
    parsed.map(|name| name.map(|name| name.to_string()).map_err(|error| invalid(error.to_string()))).collect()
}

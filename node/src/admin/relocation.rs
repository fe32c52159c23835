//! Commands that move replicas: `rebalance --replicas` and `decommission`.

use serde_json::json;
use warren_broker::Broker;
use warren_management::Result;
use warren_management::relocation::{self, Wish};

use super::dispatch::Call;
use super::response::{CommandResult, reply, rows_with_warnings, value};
use super::{OPERATOR, cluster, invalid, queues};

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
            nodes: vec![cluster::member(state, request)?.to_string()],
            allows_fewer: request.flag("allow-fewer-replicas"),
            accepts_loss: request.flag("i-accept-data-loss"),
        }),
    }
}

//! Commands for policies and limits.

use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::policy::{self, LIMITS, PolicySpec, SetError, VHOST_LIMITS};
use warren_broker::policy::Kind;
use warren_management::policies::{self, PolicyInfo};
use warren_management::wire::Request;
use warren_management::{Result, access, policy_changes, policy_effect, vhosts};

use super::response::{CommandResult, done, reply, rows, rows_with_document, rows_with_json_text, value};
use super::{OPERATOR, invalid};

fn spec(request: &Request) -> Result<PolicySpec> {
    Ok(PolicySpec {
        vhost: request.vhost.clone(),
        name: request.text("name")?.to_owned(),
        pattern: request.text("pattern")?.to_owned(),
        apply_to: request.non_empty("apply-to").unwrap_or("all").to_owned(),
        priority: request.number("priority")?.unwrap_or(0),
        definition: request.document("definition")?,
    })
}

/// The checks of `set_policy` and `set_operator_policy` that need no node.
pub fn validate(request: &Request, kind: Kind) -> Result<()> {
    Ok(spec(request)?.validate(kind)?)
}

/// The checks of `set_parameter` that need no node.
pub fn validate_parameter(request: &Request) -> Result<()> {
    let value = request.document("value")?;
    Ok(policy::validate_parameter(&request.vhost, request.text("component")?, request.text("name")?, &value)?)
}

/// The checks of `set_vhost_limits` that need no node.
pub fn validate_vhost_limits(request: &Request) -> Result<()> {
    Ok(policy::validate_parameter(&request.vhost, VHOST_LIMITS, LIMITS, &request.document("definition")?)?)
}

/// The checks of `set_user_limits` that need no node.
pub fn validate_user_limits(request: &Request) -> Result<()> {
    Ok(policy::validate_user_limits(request.text("user")?, &request.document("definition")?)?)
}

pub async fn set(broker: &Broker, request: &Request, kind: Kind) -> CommandResult {
    broker.parameters().set_policy(OPERATOR, kind, spec(request)?).await?;

    match policy_effect::check(broker, kind, &request.vhost, request.text("name")?) {
        Some(ineffective) => value(json!({"warnings": [ineffective.describe()]})),
        None => done(),
    }
}

/// `--preview` of `set_policy` and `set_operator_policy`.
pub async fn preview(broker: &Broker, request: &Request, kind: Kind) -> CommandResult {
    changed_queues(&policy_changes::of_setting(broker, kind, spec(request)?).await?)
}

/// `--preview` of `clear_policy` and `clear_operator_policy`.
pub async fn preview_clearing(broker: &Broker, request: &Request, kind: Kind) -> CommandResult {
    changed_queues(&policy_changes::of_clearing(broker, kind, &request.vhost, request.text("name")?).await?)
}

fn changed_queues(queues: &[policy_changes::QueueChange]) -> CommandResult {
    rows(queues.iter().map(|queue| {
        let mut view = json!(queue);
        view["changes"] = queue.impact.changes.iter().map(ToString::to_string).collect();
        view
    }))
}

/// `list_policies_that_match`.
pub fn matching(broker: &Broker, request: &Request) -> CommandResult {
    let name = request.text("object")?;
    let matching = match request.text("object-type")? {
        "queue" => policies::matching_queue(broker, &request.vhost, name)?,
        "exchange" => policies::matching_exchange(broker, &request.vhost, name)?,
        other => return Err(invalid(format!("--object-type must be `queue` or `exchange`, not `{other}`"))),
    };
    // In this command's JSON, rabbitmq-diagnostics writes a definition as a list of pairs.
    let with_pairs = |policy: &PolicyInfo| {
        let mut view = json!(policy);
        view["definition"] = json!(policy.definition.iter().collect::<Vec<_>>());
        view
    };
    let document = json!({"result": "ok", "policies": matching.iter().map(with_pairs).collect::<Vec<_>>()});
    rows_with_document(matching, document)
}

pub async fn set_vhost_limits(broker: &Broker, request: &Request) -> CommandResult {
    reply(
        broker
            .parameters()
            .set_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS, request.document("definition")?)
            .await,
    )
}

/// Clearing limits that are not set succeeds.
pub async fn clear_vhost_limits(broker: &Broker, request: &Request) -> CommandResult {
    match broker.parameters().clear_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS).await {
        Err(SetError::NotFound) => done(),
        result => reply(result),
    }
}

/// The limits of one virtual host, or of all that have any.
pub fn list_vhost_limits(broker: &Broker, request: &Request) -> CommandResult {
    let vhosts = match request.optional("of") {
        Some(name) => vec![vhosts::get(broker, name)?],
        None => vhosts::list(broker)?,
    };
    let limited = vhosts.iter().filter(|vhost| !vhost.limits.is_empty());
    rows_with_json_text(limited.map(|vhost| json!({"vhost": vhost.name, "limits": vhost.limits})), "limits")
}

/// The limits of one user, or of all that have any.
pub fn list_user_limits(broker: &Broker, request: &Request) -> CommandResult {
    let users = match request.optional("of") {
        Some(name) => vec![access::user(broker, name)?],
        None => access::users(broker)?,
    };
    rows_with_json_text(users.iter().filter(|user| !user.limits.is_empty()), "limits")
}

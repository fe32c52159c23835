//! Commands for policies and limits.

use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::policy::{
    self, LIMITS, OPERATOR_POLICY, Parameters, PolicySpec, SetError, VHOST_LIMITS,
};
use warren_broker::policy::Kind;
use warren_management::plans::QueueChange;
use warren_management::policies::{self, PolicyInfo};
use warren_management::policy_changes::PolicyEdit;
use warren_management::wire::Request;
use warren_management::{Process, Result, access, policy_changes, policy_effect, vhosts};

use super::dispatch::Call;
use super::response::{
    CommandResult, done, planned, reply, rows_with_document, rows_with_error, rows_with_json_text, value,
};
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

/// The edit that `set_policy` or `set_operator_policy` asks for.
pub fn setting(request: &Request) -> Result<PolicyEdit> {
    spec(request).map(PolicyEdit::Set)
}

/// The edit that `clear_policy` or `clear_operator_policy` asks for.
pub fn clearing(request: &Request) -> Result<PolicyEdit> {
    Ok(PolicyEdit::Clear { vhost: request.vhost.clone(), name: request.text("name")?.to_owned() })
}

pub async fn change(call: Call<'_>, kind: Kind, edit: PolicyEdit) -> CommandResult {
    let broker = call.broker()?;
    let mut warnings = policy_changes::apply(broker, OPERATOR, kind, edit, call.request.flag("force")).await?;
    warnings.extend(policy_effect::check(broker, kind, call.vhost(), call.arg("name")?).map(|found| found.describe()));
    value(json!({"warnings": warnings}))
}

/// The dry run of [`change`].
pub async fn plan(call: Call<'_>, kind: Kind, edit: PolicyEdit) -> CommandResult {
    let report = policy_changes::plan(call.broker()?, OPERATOR, kind, edit, call.request.flag("force")).await?;
    let rows = report.queues.iter().map(|queue| {
        let mut view = json!(queue);
        view["changes"] = queue.impact.changes.iter().map(ToString::to_string).collect();
        view
    });
    rows_with_error(rows, report.refusal)
}

/// `set_parameter`, which can also set an operator policy.
pub async fn set_parameter(call: Call<'_>) -> CommandResult {
    let [component, name] = [call.arg("component")?, call.arg("name")?];
    let value = call.request.document("value")?;
    if component == OPERATOR_POLICY {
        return change_operator_policy(call, PolicyEdit::Set(policy::operator_policy(call.vhost(), name, &value)?))
            .await;
    }
    reply(call.parameters()?.set_parameter(OPERATOR, call.vhost(), component, name, value).await)
}

/// `clear_parameter`, which can also clear an operator policy.
pub async fn clear_parameter(call: Call<'_>) -> CommandResult {
    match call.arg("component")? {
        OPERATOR_POLICY => change_operator_policy(call, clearing(call.request)?).await,
        component => {
            reply(call.parameters()?.clear_parameter(OPERATOR, call.vhost(), component, call.arg("name")?).await)
        }
    }
}

async fn change_operator_policy(call: Call<'_>, edit: PolicyEdit) -> CommandResult {
    if call.rehearsal.is_none() {
        return change(call, Kind::Operator, edit).await;
    }
    let is_forced = call.request.flag("force");
    let report = policy_changes::plan(call.state.broker()?, OPERATOR, Kind::Operator, edit, is_forced).await?;
    let warning = |queue: &QueueChange| {
        Some(format!("queue '{}': {}", queue.name.escape_debug(), queue.impact.warning.as_ref()?))
    };
    planned(json!({"warnings": report.queues.iter().filter_map(warning).collect::<Vec<_>>()}), report.refusal)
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

pub async fn set_vhost_limits(parameters: &Parameters, request: &Request) -> CommandResult {
    reply(
        parameters.set_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS, request.document("definition")?).await,
    )
}

/// Clearing limits that are not set succeeds.
pub async fn clear_vhost_limits(parameters: &Parameters, request: &Request) -> CommandResult {
    match parameters.clear_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS).await {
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

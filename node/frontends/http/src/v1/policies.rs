//! Policies and operator policies.

use axum::response::Response;
use serde_json::{Value, json};
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;
use warren_management::policy_changes::PolicyEdit;
use warren_management::{policies, policy_changes, policy_preview};
use warren_metastore::records::{ApplyTo, Policy};

use crate::Role::{Administrator, Management, Policymaker};
use crate::listing::Listing;
use crate::reply::stored;
use crate::{ApiError, Audit, Call, Result, Route, no_content, ok};

const BODY: &[&str] = &["pattern:string", "definition:object", "priority:integer?", "apply-to:string?"];
/// The query parameters of a change that has a plan.
pub(super) const PLANNED: &[&str] = &["dry_run:boolean?", "force:boolean?"];

pub fn routes() -> Vec<Route> {
    let list = |pattern, kind| Route::new(pattern, Management, "List policies", move |call| list(call, kind)).paged();
    let get = |pattern, kind| Route::new(pattern, Management, "Get a policy", move |call| get(call, kind));
    let put = |pattern, role, kind| {
        Route::new(pattern, role, "Set a policy", move |call| put(call, kind)).own_entries().body(BODY).query(PLANNED)
    };
    let delete = |pattern, role, kind| {
        Route::new(pattern, role, "Delete a policy", move |call| delete(call, kind)).own_entries().query(PLANNED)
    };
    let changes = |pattern, role, kind| {
        let route = Route::new(pattern, role, "List what a policy would change", move |call| changes(call, kind));
        route.audit(Audit::ReadOnly).paged().body(BODY)
    };
    let deletion = |pattern, role, kind| {
        let summary = "List what deleting a policy would change";
        Route::new(pattern, role, summary, move |call| deletion_changes(call, kind)).audit(Audit::ReadOnly).paged()
    };
    vec![
        list("GET /policies", Kind::Policy),
        list("GET /policies/{vhost}", Kind::Policy),
        get("GET /policies/{vhost}/{name}", Kind::Policy),
        put("PUT /policies/{vhost}/{name}", Policymaker, Kind::Policy),
        delete("DELETE /policies/{vhost}/{name}", Policymaker, Kind::Policy),
        list("GET /operator-policies", Kind::Operator),
        list("GET /operator-policies/{vhost}", Kind::Operator),
        get("GET /operator-policies/{vhost}/{name}", Kind::Operator),
        put("PUT /operator-policies/{vhost}/{name}", Administrator, Kind::Operator),
        delete("DELETE /operator-policies/{vhost}/{name}", Administrator, Kind::Operator),
        changes("POST /policies/{vhost}/{name}/preview", Policymaker, Kind::Policy),
        changes("POST /operator-policies/{vhost}/{name}/preview", Administrator, Kind::Operator),
        deletion("POST /policies/{vhost}/{name}/deletion-preview", Policymaker, Kind::Policy),
        deletion("POST /operator-policies/{vhost}/{name}/deletion-preview", Administrator, Kind::Operator),
        Route::new("POST /policy-preview/{vhost}", Policymaker, "List what a policy would apply to", preview)
            .audit(Audit::ReadOnly)
            .paged()
            .body(&[
                "pattern:string",
                "name:string?",
                "definition:object?",
                "priority:integer?",
                "apply-to:string?",
                "operator:boolean?",
            ]),
    ]
}

async fn selected(call: &Call, kind: Kind) -> Result<Vec<Value>> {
    call.in_vhosts(&|vhost| {
        let all = policies::list(&call.broker, vhost, kind)?;
        Ok(all.iter().filter(|policy| call.selects("name", &policy.name)).map(|policy| json!(policy)).collect())
    })
    .await
}

pub fn check_unrestricted(call: &Call, kind: Kind) -> Result<()> {
    match kind {
        Kind::Operator if call.api.settings.restrict_operator_policies => {
            Err(ApiError::restricted("operator policies"))
        }
        Kind::Operator | Kind::Policy => Ok(()),
    }
}

async fn list(call: Call, kind: Kind) -> Result {
    call.list(selected(&call, kind).await?)
}

async fn get(call: Call, kind: Kind) -> Result {
    call.only(selected(&call, kind).await?)
}

fn spec(call: &Call) -> Result<PolicySpec> {
    let body = call.json()?;
    if body.value("priority").is_ok_and(Value::is_string) {
        return Err(ApiError::bad_request("priority must be a number, not a string"));
    }
    Ok(PolicySpec {
        vhost: call.param("vhost").to_owned(),
        name: call.param("name").to_owned(),
        pattern: body.text("pattern")?.to_owned(),
        apply_to: body.optional_text("apply-to")?.unwrap_or("all").to_owned(),
        priority: body.integer("priority")?.unwrap_or_default(),
        definition: body.value("definition")?.clone(),
    })
}

async fn put(call: Call, kind: Kind) -> Result {
    check_unrestricted(&call, kind)?;
    let spec = spec(&call)?;
    let existed = !selected(&call, kind).await?.is_empty();
    if let Some(plan) = change(&call, kind, PolicyEdit::Set(spec)).await? {
        return Ok(plan);
    }

    // RabbitMQ's response has no body, so the warning goes into a header.
    let response = stored(existed)?;
    Ok(match warren_management::policy_effect::check(&call.broker, kind, call.param("vhost"), call.param("name")) {
        Some(found) => crate::reply::with_header(response, "warning", &format!("299 - \"policy {}\"", found.reason)),
        None => response,
    })
}

/// Makes the edit as the query's `force` allows. With `dry_run`, returns the response with its plan instead.
pub(super) async fn change(call: &Call, kind: Kind, edit: PolicyEdit) -> Result<Option<Response>> {
    let is_forced = call.flag("force")?;
    if call.flag("dry_run")? {
        return ok(json!(policy_changes::plan(&call.broker, &call.actor(), kind, edit, is_forced).await?)).map(Some);
    }
    policy_changes::apply(&call.broker, &call.actor(), kind, edit, is_forced).await?;
    Ok(None)
}

pub(super) fn clearing(call: &Call) -> PolicyEdit {
    PolicyEdit::Clear { vhost: call.param("vhost").to_owned(), name: call.param("name").to_owned() }
}

async fn changes(call: Call, kind: Kind) -> Result {
    changed_queues(&call, kind, PolicyEdit::Set(spec(&call)?)).await
}

async fn deletion_changes(call: Call, kind: Kind) -> Result {
    changed_queues(&call, kind, clearing(&call)).await
}

/// One page of the plan's queues.
async fn changed_queues(call: &Call, kind: Kind, edit: PolicyEdit) -> Result {
    let mut listing = Listing::parse(call)?;
    let report = policy_changes::plan(&call.broker, &call.actor(), kind, edit, false).await?;
    let queues = &report.queues;
    let names: Vec<&str> = queues.iter().map(|queue| queue.name.as_str()).collect();
    let page = listing.select(&names, &|at| json!(queues[at]))?;
    listing.respond_with(json!(report.totals), &mut page.into_iter().map(|at| json!(queues[at])))
}

async fn preview(call: Call) -> Result {
    let body = call.json()?;
    let mut listing = Listing::parse(&call)?;
    let kind = if body.flag("operator", false)? { Kind::Operator } else { Kind::Policy };
    let definition = body.value("definition").ok().map(|definition| {
        definition.as_object().cloned().ok_or_else(|| ApiError::bad_request("definition must be an object"))
    });
    let draft = Policy {
        vhost: call.param("vhost").into(),
        name: body.optional_text("name")?.unwrap_or_default().into(),
        pattern: body.text("pattern")?.to_owned(),
        apply_to: ApplyTo::from_name(body.optional_text("apply-to")?.unwrap_or("all")),
        priority: body.integer("priority")?.unwrap_or_default(),
        definition: definition.transpose()?.unwrap_or_default(),
        ..Policy::default()
    };
    let found = warren_env::blocking::in_place(|| policy_preview::matches(&call.broker, kind, &draft))?;
    let names: Vec<&str> = found.iter().map(|found| found.name.as_str()).collect();
    let page = listing.select(&names, &|at| json!(found[at]))?;
    listing.respond(&mut page.into_iter().map(|at| json!(found[at])))
}

async fn delete(call: Call, kind: Kind) -> Result {
    check_unrestricted(&call, kind)?;
    change(&call, kind, clearing(&call)).await?.map_or_else(no_content, Ok)
}

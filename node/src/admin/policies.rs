//! Commands for policies and limits.

use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::policy::{LIMITS, PolicySpec, SetError, VHOST_LIMITS};
use warren_broker::policy::Kind;
use warren_management::wire::Request;
use warren_management::{access, vhosts};

use super::OPERATOR;
use super::response::{Outcome, done, reply, rows_with_json_text};

pub async fn set(broker: &Broker, request: &Request, kind: Kind) -> Outcome {
    let spec = PolicySpec {
        vhost: request.vhost.clone(),
        name: request.text("name")?.to_owned(),
        pattern: request.text("pattern")?.to_owned(),
        apply_to: request.non_empty("apply-to").unwrap_or("all").to_owned(),
        priority: request.number("priority")?.unwrap_or(0),
        definition: request.document("definition")?,
    };
    reply(broker.set_policy(OPERATOR, kind, spec).await)
}

pub async fn set_vhost_limits(broker: &Broker, request: &Request) -> Outcome {
    reply(broker.set_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS, request.document("definition")?).await)
}

/// Clearing limits that are not set succeeds.
pub async fn clear_vhost_limits(broker: &Broker, request: &Request) -> Outcome {
    match broker.clear_parameter(OPERATOR, &request.vhost, VHOST_LIMITS, LIMITS).await {
        Err(SetError::NotFound) => done(),
        result => reply(result),
    }
}

/// The limits of one virtual host, or of all that have any.
pub fn list_vhost_limits(broker: &Broker, request: &Request) -> Outcome {
    let vhosts = match request.optional("of") {
        Some(name) => vec![vhosts::get(broker, name)?],
        None => vhosts::list(broker)?,
    };
    let limited = vhosts.iter().filter(|vhost| !vhost.limits.is_empty());
    rows_with_json_text(limited.map(|vhost| json!({"vhost": vhost.name, "limits": vhost.limits})), "limits")
}

/// The limits of one user, or of all that have any.
pub fn list_user_limits(broker: &Broker, request: &Request) -> Outcome {
    let users = match request.optional("of") {
        Some(name) => vec![access::user(broker, name)?],
        None => access::users(broker)?,
    };
    rows_with_json_text(users.iter().filter(|user| !user.limits.is_empty()), "limits")
}

//! What a node still answers once it has been cut off for so long that it admits no client.
//!
//! The majority may have deleted or demoted the caller meanwhile. So such a node shows only its status, which has no
//! message, password hash or URI, and changes nothing.

use axum::http::StatusCode;
use warren_broker::Broker;
use warren_broker::access::Principal;

use crate::{ApiError, Result, Role, Route};

/// The first segments of the paths below which everything is status.
const STATUS_AREAS: [&str; 14] = [
    "channels",
    "cluster",
    "cluster-name",
    "connections",
    "consumers",
    "extensions",
    "feature-flags",
    "health",
    "healthchecks",
    "init",
    "nodes",
    "overview",
    "raft",
    "whoami",
];
/// The paths of status in other areas.
const STATUS_PATHS: [&str; 6] = [
    "/queues",
    "/queues/detailed",
    "/queues/{vhost}",
    "/queues/{vhost}/{queue}",
    "/queues/quorum/{vhost}/{queue}/status",
    "/vhosts",
];

/// Fails on an isolated node, unless an administrator or a monitoring user asks for its status.
pub fn check(broker: &Broker, route: &Route, user: &Principal) -> Result<()> {
    let Err(isolated) = broker.metadata().check_not_isolated() else { return Ok(()) };
    if route.role == Role::Anyone || (is_status(route) && Role::Monitoring.admits(user)) {
        return Ok(());
    }
    Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", isolated.to_string()))
}

fn is_status(route: &Route) -> bool {
    let is_in_area = route.segments.first().is_some_and(|first| STATUS_AREAS.contains(first));
    route.method == "GET" && (is_in_area || STATUS_PATHS.contains(&route.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_no_message_password_or_change() {
        let routes = crate::v1::routes();
        let is_open = |pattern: &str| {
            let route = routes.iter().find(|route| format!("{} {}", route.method, route.path) == pattern);
            is_status(route.expect(pattern))
        };

        for pattern in ["GET /overview", "GET /nodes", "GET /health/checks/alarms", "GET /queues/{vhost}/{queue}"] {
            assert!(is_open(pattern), "{pattern}");
        }
        for pattern in [
            "GET /definitions",
            "GET /users",
            "GET /queues/{vhost}/{queue}/export",
            "GET /queues/{vhost}/{queue}/peek",
            "POST /queues/{vhost}/{queue}/get",
            "DELETE /connections/{client}",
        ] {
            assert!(!is_open(pattern), "{pattern}");
        }
    }
}

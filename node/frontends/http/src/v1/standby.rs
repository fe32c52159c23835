//! A warm standby: its status and commands, and the end of its link on the primary.

use std::time::Duration;

use axum::response::IntoResponse;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use warren_broker::events::Attributed;
use warren_standby::{Follow, Uncovered};

use crate::Role::{Administrator, Monitoring};
use crate::{ApiError, Call, Result, Route, ok};

/// How long a planned promotion may keep the primary's clients out before it is called off.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(60);

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /standby", Monitoring, "The state and the lag of this cluster as a warm standby", status),
        Route::new("PUT /standby", Administrator, "Follow a primary", follow).recorded_as("standby_follow").body(&[
            "urls:array",
            "vhosts:array?",
            "discard:boolean?",
        ]),
        Route::new("POST /standby/promote", Administrator, "Promote this standby", promote)
            .recorded_as("standby_promote")
            .body(&[
                "planned:boolean",
                "force:boolean?",
                "drill:boolean?",
                "own_urls:array?",
                "accept_uncovered:boolean?",
            ]),
        Route::new("POST /standby/link", Administrator, "Serve another cluster's binary call", link).own_entries(),
    ]
}

/// Unknown fields are refused: a misspelt `vhosts` must not discard all of them.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FollowBody {
    urls: Vec<String>,
    #[serde(default)]
    vhosts: Vec<String>,
    #[serde(default)]
    discard: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PromoteBody {
    planned: bool,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    drill: bool,
    #[serde(default)]
    own_urls: Vec<String>,
    #[serde(default)]
    accept_uncovered: bool,
}

fn body<T: DeserializeOwned>(call: &Call) -> Result<T> {
    serde_json::from_value(call.json()?.0.into()).map_err(ApiError::bad_request)
}

async fn status(call: Call) -> Result {
    call.item(json!(warren_management::standby::status(&call.broker)?))
}

async fn follow(call: Call) -> Result {
    let FollowBody { urls, vhosts, discard } = body(&call)?;
    let warnings = warren_standby::follow(&call.broker, &call.actor(), Follow { urls, vhosts, discard }).await?;
    ok(json!({"warnings": warnings}))
}

async fn promote(call: Call) -> Result {
    let PromoteBody { planned, force, drill, mut own_urls, accept_uncovered } = body(&call)?;
    if (planned && force) || (!planned && !own_urls.is_empty()) {
        return Err(ApiError::bad_request("force is only for an unplanned promotion, and own_urls for a planned one"));
    }
    if accept_uncovered && !planned {
        return Err(ApiError::bad_request("accept_uncovered is only for a planned promotion"));
    }
    if planned && drill {
        return Err(ApiError::bad_request("a drill cannot be planned, because that would stop the primary"));
    }
    if own_urls.is_empty() {
        own_urls.extend(warren_standby::own_url(&call.broker, &call.process.listeners()));
    }

    let actor = call.actor();
    let promotion = if planned {
        let uncovered = if accept_uncovered { Uncovered::Accept } else { Uncovered::Refuse };
        warren_standby::promote_planned(&call.broker, &actor, own_urls, uncovered, SWITCHOVER_TIMEOUT).await?
    } else if drill {
        warren_standby::promote_for_drill(&call.broker, &actor, force).await?
    } else {
        warren_standby::promote(&call.broker, &actor, force).await?
    };
    ok(promotion.to_json())
}

async fn link(call: Call) -> Result {
    Ok(warren_standby::serve(&call.broker, call.body.clone()).by(&call.user.name).await.into_response())
}

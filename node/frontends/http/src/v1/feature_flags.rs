//! Feature flags and deprecated features.

use serde_json::json;
use warren_management::feature_flags::{self, Selection};

use crate::Role::{Administrator, Management};
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /feature-flags", Management, "List feature flags", list).paged(),
        Route::new(
            "PUT /feature-flags/{name}/enable",
            Administrator,
            "Enable a flag, even an experimental one",
            enable,
        )
        .recorded_as("enable_feature_flag")
        .body(&["name:string?"]),
        Route::new("GET /deprecated-features", Management, "List deprecated features", deprecated).paged(),
        Route::new("GET /deprecated-features/used", Management, "List those in use", used).paged(),
    ]
}

async fn list(call: Call) -> Result {
    call.list(feature_flags::list(&call.broker).await.iter().map(|flag| json!(flag)).collect())
}

async fn enable(call: Call) -> Result {
    call.strict_json()?;
    feature_flags::enable(&call.broker, &call.actor(), Selection::OptIn(call.param("name")))
        .await
        .map_err(ApiError::bad_request)?;
    no_content()
}

async fn deprecated(call: Call) -> Result {
    call.list(feature_flags::deprecated(&call.broker).await.iter().map(|feature| json!(feature)).collect())
}

async fn used(call: Call) -> Result {
    call.list(feature_flags::deprecated_in_use(&call.broker).await.iter().map(|feature| json!(feature)).collect())
}

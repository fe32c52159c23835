//! Changing a queue's arguments.

use serde_json::{Value, json};
use warren_broker::field_json;
use warren_management::queues::arguments::{self, Mode};

use super::queues::existing;
use crate::Role::Management;
use crate::{ApiError, Call, Result, Route, no_content, ok};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("PATCH /queues/{vhost}/{queue}/arguments", Management, "Change arguments; null removes one", set)
            .own_entries()
            .body(&["x-message-ttl:integer?", "x-max-length:integer?", "x-dead-letter-exchange:string?"])
            .query(&["dry_run:boolean?", "force:boolean?"]),
        Route::new("DELETE /queues/{vhost}/{queue}/former-arguments", Management, "Forget previous arguments", forget)
            .own_entries(),
    ]
}

async fn set(call: Call) -> Result {
    call.allow_only(&["dry_run", "force"])?;
    let queue = existing(&call).await?;
    let patch = field_json::table(&Value::Object(call.json()?.0)).map_err(ApiError::bad_request)?;
    let mode = Mode::of(call.flag("dry_run")?, call.flag("force")?);
    ok(json!(arguments::set(&*call.process, &call.actor(), &queue, &patch, mode).await?))
}

async fn forget(call: Call) -> Result {
    let queue = existing(&call).await?;
    call.broker.forget_arguments(&call.actor(), &queue).await?;
    no_content()
}

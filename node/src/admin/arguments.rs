//! The command that changes the arguments of a queue.

use serde_json::json;
use warren_broker::field_json;
use warren_management::queues::arguments::{self, Mode};

use super::dispatch::Call;
use super::response::{CommandResult, planned};
use super::{OPERATOR, invalid};

/// Serves `set_arguments`.
pub async fn set(call: Call<'_>) -> CommandResult {
    let patch = field_json::table(&call.request.document("arguments")?).map_err(|error| invalid(error.to_string()))?;
    let is_forced = call.request.flag("force");
    let mode = Mode::of(call.request.flag("dry-run"), is_forced);
    let outcome = arguments::set(call.state, OPERATOR, &*call.queue()?, &patch, mode).await?;
    planned(json!(outcome), outcome.refusal(is_forced))
}

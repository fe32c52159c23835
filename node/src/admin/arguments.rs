//! The commands that change the arguments of queues.

use serde_json::json;
use warren_broker::definitions::Document;
use warren_broker::field_json;
use warren_management::queues::arguments::{self, Mode};
use warren_management::{Error, definitions};

use super::dispatch::Call;
use super::response::{CommandResult, reply, value};
use super::{OPERATOR, invalid};

/// The dry run of `import_definitions --update-arguments`. It changes nothing.
pub const PLAN_UPDATES: &str = "plan_argument_updates";
/// The field of an import's reply that lists the changed queues.
pub const UPDATED_QUEUES: &str = "updated_queues";
/// The field of the dry run's reply that lists the other queues which would lose messages to the document's policies.
pub const AFFECTED_QUEUES: &str = "affected_queues";

/// Serves `set_arguments`.
pub async fn set(call: Call<'_>) -> CommandResult {
    let patch = field_json::table(&call.request.document("arguments")?).map_err(|error| invalid(error.to_string()))?;
    let mode = Mode::of(call.request.flag("dry-run"), call.request.flag("force"));
    reply(arguments::set(call.state, OPERATOR, &*call.queue()?, &patch, mode).await)
}

/// Serves [`PLAN_UPDATES`].
pub async fn plan_updates(call: Call<'_>) -> CommandResult {
    let text = call.arg("document")?.to_owned();
    let parsed =
        warren_env::blocking::spawn(move || Document::parse(text.as_bytes())).await.map_err(Error::internal)?;
    let document = parsed.map_err(|fault| invalid(fault.to_string()))?;

    let forecast = definitions::forecast(call.broker()?, OPERATOR, &document).await?;
    value(json!({UPDATED_QUEUES: forecast.updated, AFFECTED_QUEUES: forecast.affected}))
}

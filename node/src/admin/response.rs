//! Turning a command's result into replies.

use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use warren_management::wire::{DOCUMENT, Reply, Row};
use warren_management::{Code, Error, Listing, Result};
use warren_raft::transport::Replies;

/// Rows per reply, which keeps each reply far below the transport's message limit.
const ROWS_PER_REPLY: usize = 500;

/// The result of a command.
pub type CommandResult = Result<Response>;

/// What a command sends, before it is split into replies.
pub enum Response {
    /// A single value.
    Value(Value),
    /// A listing.
    Rows(Vec<Row>),
    /// A listing, and warnings for standard error.
    Warned(Vec<Row>, Vec<String>),
    /// A listing for people, and the JSON document that programs get instead.
    Documented(Vec<Row>, Value),
    /// An incomplete listing, and the reason.
    Partial(Vec<Row>, Error),
    /// A failed check, with details for programs.
    Failed(Value, Error),
    /// A long text, in chunks as they are produced.
    Text(mpsc::Receiver<Result<String>>),
}

impl Response {
    /// Sends the replies, and returns the error that ends the call, if any.
    pub async fn send(self, replies: &Replies) -> Result<()> {
        match self {
            Response::Value(value) => send(replies, &Reply::Ok(value)).await.map(drop),
            Response::Rows(rows) => send_rows(replies, rows).await,
            Response::Warned(rows, warnings) => {
                send(replies, &Reply::Ok(json!({"warnings": warnings}))).await?;
                send_rows(replies, rows).await
            }
            Response::Documented(rows, document) => {
                send(replies, &Reply::Ok(json!({DOCUMENT: document}))).await?;
                send_rows(replies, rows).await
            }
            Response::Partial(rows, error) => send_rows(replies, rows).await.and(Err(error)),
            Response::Failed(details, error) => send(replies, &Reply::Ok(details)).await.and(Err(error)),
            Response::Text(mut chunks) => {
                while let Some(chunk) = chunks.recv().await {
                    if !send(replies, &Reply::Text(chunk?)).await? {
                        break;
                    }
                }
                Ok(())
            }
        }
    }
}

/// Sends one reply; `false` if the caller has left.
pub async fn send(replies: &Replies, reply: &Reply) -> Result<bool> {
    Ok(replies.send(serde_json::to_vec(reply).map_err(Error::internal)?).await)
}

async fn send_rows(replies: &Replies, rows: Vec<Row>) -> Result<()> {
    let mut rows = rows.into_iter();
    loop {
        let reply = Reply::Rows(rows.by_ref().take(ROWS_PER_REPLY).collect());
        if !send(replies, &reply).await? || rows.as_slice().is_empty() {
            return Ok(());
        }
    }
}

/// Success with nothing to show.
pub fn done() -> CommandResult {
    Ok(Response::Value(Value::Null))
}

/// The value or the error of an operation.
pub fn reply(result: Result<impl Serialize, impl Into<Error>>) -> CommandResult {
    value(result.map_err(Into::into)?)
}

/// A view as a single value.
pub fn value(view: impl Serialize) -> CommandResult {
    serde_json::to_value(view).map(Response::Value).map_err(Error::internal)
}

/// The plan of a dry run, which ends as its command would.
pub fn planned(plan: Value, refusal: Option<Error>) -> CommandResult {
    Ok(match refusal {
        Some(refusal) => Response::Failed(plan, refusal),
        None => Response::Value(plan),
    })
}

/// Views as rows, which are followed by an error if there is one.
pub fn rows_with_error(views: impl IntoIterator<Item = impl Serialize>, error: Option<Error>) -> CommandResult {
    let rows = to_rows(views)?;
    Ok(match error {
        Some(error) => Response::Partial(rows, error),
        None => Response::Rows(rows),
    })
}

/// A text for people.
pub fn text(text: impl Into<String>) -> CommandResult {
    Ok(Response::Value(json!({"text": text.into()})))
}

/// Views as rows.
pub fn rows(views: impl IntoIterator<Item = impl Serialize>) -> CommandResult {
    to_rows(views).map(Response::Rows)
}

/// Views as rows, with warnings.
pub fn rows_with_warnings(views: impl IntoIterator<Item = impl Serialize>, warnings: Vec<String>) -> CommandResult {
    Ok(Response::Warned(to_rows(views)?, warnings))
}

/// Views as rows, and the JSON document that programs get instead.
pub fn rows_with_document(views: impl IntoIterator<Item = impl Serialize>, document: Value) -> CommandResult {
    Ok(Response::Documented(to_rows(views)?, document))
}

/// Views as rows, with one column as JSON text, which is what scripts expect of rabbitmqctl.
pub fn rows_with_json_text(views: impl IntoIterator<Item = impl Serialize>, column: &str) -> CommandResult {
    let mut rows = to_rows(views)?;
    for cell in rows.iter_mut().filter_map(|row| row.get_mut(column)) {
        *cell = Value::String(cell.to_string());
    }
    Ok(Response::Rows(rows))
}

/// A listing gathered from `sources` (nodes or queues). It ends with an error if some of them timed out.
pub fn listing(Listing { items, unresponsive }: Listing<impl Serialize>, sources: &str) -> CommandResult {
    if unresponsive.is_empty() {
        return rows(items);
    }
    let message = format!("{} {sources} did not reply in time: {}", unresponsive.len(), unresponsive.join(", "));
    Ok(Response::Partial(to_rows(items)?, Error::new(Code::Timeout, message)))
}

/// A view's fields by name.
pub fn to_row(view: impl Serialize) -> Result<Row> {
    match serde_json::to_value(view).map_err(Error::internal)? {
        Value::Object(row) => Ok(row),
        _ => Err(Error::internal("a row must be an object")),
    }
}

fn to_rows(views: impl IntoIterator<Item = impl Serialize>) -> Result<Vec<Row>> {
    views.into_iter().map(to_row).collect()
}

/// A row from pairs.
pub fn row<const N: usize>(pairs: [(&str, Value); N]) -> Row {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

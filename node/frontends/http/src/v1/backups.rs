//! Backups, and messages as JSON Lines.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_backup::jobs::Action;
use warren_backup::{ImportOptions, Link, Node, Progress, QueueName, SalvageOptions, Selection};
use warren_management::messages::Conditions;
use warren_management::{Error, backup_schedule};
use warren_metastore::projections::QueueTarget;

use super::queues;
use crate::Role::{Administrator, Management};
use crate::{ApiError, Call, Result, Route, no_content, ok, revocable};

/// Bytes of one piece of a download, at most.
const PIECE_BYTES: usize = 64 << 10;
/// A client that takes no piece for this long loses its download, and with it a thread.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /backup-schedule", Administrator, "Get the state of the scheduled backups", schedule),
        Route::new("GET /backup-schedule/backups", Administrator, "List the scheduled backups", scheduled),
        Route::new("GET /backups", Administrator, "List this node's backups", list),
        Route::new("GET /backups/{name}", Administrator, "Get a backup and the progress of its job", get),
        Route::new("PUT /backups/{name}", Administrator, "Start a backup", create).own_entries().body(&[
            "skip_unavailable:boolean?",
            "rate:integer?",
            "format:integer?",
        ]),
        Route::new("DELETE /backups/{name}", Administrator, "Delete a backup", delete).recorded_as("delete_backup"),
        Route::new("POST /backups/{name}/verify", Administrator, "Start to verify a backup", verify).own_entries(),
        Route::new("POST /backups/{name}/restore", Administrator, "Start a restore", restore).own_entries().body(&[
            "vhost:string?",
            "queue:string?",
            "append:boolean?",
            "again:boolean?",
            "users:boolean?",
            "remote_links:boolean?",
            "drill:boolean?",
            "allow_overflow:boolean?",
            "force:boolean?",
            "restart_ttl:boolean?",
            "rate:integer?",
        ]),
        Route::new("DELETE /backups/{name}/job", Administrator, "Cancel a backup's job", cancel)
            .recorded_as("cancel_backup_job"),
        Route::new("GET /queues/{vhost}/{queue}/export", Management, "Download messages as JSON Lines", export).query(
            &[
                "message_id:string?",
                "correlation_id:string?",
                "header:string?",
                "reason:rejected|expired|maxlen|delivery_limit?",
                "origin:string?",
                "count:integer?",
            ],
        ),
        Route::new("POST /queues/{vhost}/{queue}/import", Administrator, "Put JSON Lines into a queue", import)
            .own_entries()
            .query(&["restart_ttl:boolean?", "allow_overflow:boolean?"]),
        Route::new(
            "POST /queues/{vhost}/{queue}/take",
            Administrator,
            "Read messages to move, and delete moved ones",
            take,
        )
        .own_entries()
        .body(&["count:integer?", "cursor:object?", "moved:array?", "shared:boolean?"]),
        Route::new("GET /quarantine/export", Administrator, "Download this node's quarantined messages", salvage)
            .query(&["all:boolean?"]),
    ]
}

fn node(call: &Call) -> Node {
    Node { broker: Arc::clone(&call.broker), actor: call.actor(), max_message_size: call.api.settings.max_message_size }
}

async fn blocking(work: impl FnOnce() -> Result + Send + 'static) -> Result {
    warren_env::blocking::spawn(work).await.map_err(Error::internal)?
}

async fn schedule(call: Call) -> Result {
    ok(backup_schedule::Status::read(&call.broker).map_or(json!({"enabled": false}), |status| status.view()))
}

async fn scheduled(call: Call) -> Result {
    ok(warren_backup::schedule::history(&call.broker))
}

async fn list(call: Call) -> Result {
    blocking(move || ok(node(&call).backups().into())).await
}

async fn get(call: Call) -> Result {
    blocking(move || ok(node(&call).backup(call.param("name"))?)).await
}

async fn delete(call: Call) -> Result {
    blocking(move || node(&call).delete_backup(call.param("name")).map(|()| no_content())?).await
}

async fn cancel(call: Call) -> Result {
    node(&call).cancel_job(call.param("name"))?;
    no_content()
}

async fn create(call: Call) -> Result {
    start(&call, Action::Create(options(&call)?))
}

async fn verify(call: Call) -> Result {
    start(&call, Action::Verify)
}

async fn restore(call: Call) -> Result {
    start(&call, Action::Restore(options(&call)?))
}

/// An unknown field is refused: a misspelt `queue` must not restore everything.
fn options<T: DeserializeOwned>(call: &Call) -> Result<T> {
    serde_json::from_value(call.json()?.0.into()).map_err(ApiError::bad_request)
}

fn start(call: &Call, action: Action) -> Result {
    node(call).start_job(call.param("name"), action)?;
    Ok(StatusCode::ACCEPTED.into_response())
}

async fn queue(call: &Call) -> Result<QueueName> {
    Ok(QueueName { vhost: call.param("vhost").to_owned(), name: queues::existing(call).await?.name.to_string() })
}

async fn export(call: Call) -> Result {
    let queue = queue(&call).await?;
    let source = call.broker.topology().existing_queue(&queue.vhost, &queue.name)?;
    let selection = selection(&call)?;
    download(&call, Some(source), move |link, out| {
        warren_backup::export(link, &queue, &selection, out, &Progress::default())
    })
    .await
}

/// Refuses an unknown or repeated parameter, since ignoring it would select other messages than were meant.
fn selection(call: &Call) -> Result<Selection> {
    call.allow_only(&["message_id", "correlation_id", "header", "reason", "origin", "count"])?;
    let single = |name: &str| match call.query_all(name)[..] {
        [] => Ok(None),
        [value] => Ok(Some(value)),
        _ => Err(ApiError::bad_request(format!("{name} must be given only once"))),
    };

    let mut conditions = Conditions {
        reason: single("reason")?.map(str::parse).transpose().map_err(ApiError::bad_request)?,
        origin: single("origin")?.map(str::to_owned),
        headers: None,
        message_id: single("message_id")?.map(str::to_owned),
        correlation_id: single("correlation_id")?.map(str::to_owned),
    };
    for pair in call.query_all("header") {
        conditions.add_header(pair).map_err(ApiError::bad_request)?;
    }

    let count = single("count")?.map(str::parse).transpose();
    Ok(Selection { conditions, count: count.map_err(|_| ApiError::bad_request("count must be a number above 0"))? })
}

async fn import(call: Call) -> Result {
    let queue = queue(&call).await?;
    let lines = call.body.clone();
    call.check_not_blocked()?;
    let options = ImportOptions {
        skip: 0,
        resume: false,
        restart_ttl: call.flag("restart_ttl")?,
        allow_overflow: call.flag("allow_overflow")?,
    };
    let watched = Arc::new(Progress::default());
    let progress = Arc::clone(&watched);
    let importing = node(&call)
        .transfer(move |link| {
            warren_backup::check_lines(&mut &lines[..], &progress)?;
            warren_backup::import(link, &queue, &mut &lines[..], &options, &progress)
        })
        .await?;
    importing.await?;
    let status = watched.status();
    ok(json!({
        "messages": status.messages,
        "expired": status.expired,
        "balance": status.balance,
        "warnings": status.warnings,
        "notices": status.notices,
    }))
}

async fn take(call: Call) -> Result {
    let step = options(&call)?;
    let queue = queue(&call).await?;
    ok(node(&call).take(queue, step).await?)
}

async fn salvage(call: Call) -> Result {
    let node = node(&call);
    let options = SalvageOptions { all: call.flag("all")?, ..SalvageOptions::default() };
    download(&call, None, move |link, out| node.salvage_quarantine(link, &options, out)).await
}

/// Streams what `write` writes. A failure before the first piece is the response, and a later one breaks it off.
async fn download(
    call: &Call,
    source: Option<Arc<QueueTarget>>,
    write: impl FnOnce(&dyn Link, &mut dyn Write) -> warren_backup::Result<()> + Send + 'static,
) -> Result {
    let (pieces, mut receiver) = mpsc::channel(2);
    let out = Download { pieces, runtime: Handle::current() };
    let outcome = node(call).transfer(move |link| write(link, &mut BufWriter::with_capacity(PIECE_BYTES, out))).await?;
    let end = stream::once(async { outcome.await.map(|()| Bytes::new()) });
    let mut pieces = stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(Ok).chain(end).boxed();
    let first = pieces.next().await.transpose()?;
    let headers =
        [("content-type", "application/x-ndjson"), ("content-disposition", "attachment; filename=messages.jsonl")];
    Ok((headers, revocable::body(call, source, stream::iter(first.map(Ok)).chain(pieces))).into_response())
}

struct Download {
    pieces: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl Write for Download {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(PIECE_BYTES);
        let pieces = self.pieces.clone();
        let piece = Bytes::copy_from_slice(&bytes[..len]);
        // Send from a task of the runtime, since a timer on this thread would panic once the node stops.
        let sending = self.runtime.spawn(async move { pieces.send_timeout(piece, STALL_TIMEOUT).await });
        self.runtime.block_on(sending)?.map(|()| len).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

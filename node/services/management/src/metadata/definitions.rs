//! Export and import of definitions.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;
use warren_broker::Broker;
pub use warren_broker::definitions::ImportOptions;
use warren_broker::definitions::export::{self, ExportError, IMPORTED_HASH};
use warren_broker::definitions::{Count, Document, ImportError, ImportFailure, ImportPlan, Imported, queue_arguments};
use warren_broker::events::Attributed;
use warren_broker::operations::admin::AdminError;
use warren_env::time::Instant;
use warren_metastore::records::GlobalParameter;

use crate::plans::Report;
use crate::progress::INTERVAL;
use crate::queues::arguments::{Mode, Outcome};
use crate::{Actor, Cause, Code, Error, Progress, Result};

/// Chunks of an export that are buffered for a slow reader.
const BUFFERED_CHUNKS: usize = 4;

/// Interval between the log lines of a long import. They are all that a caller over HTTP can see of its progress.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The start of the error for an object that an import stopped at.
pub const IMPORT_FAILED: &str = "Failed to import definitions: ";

/// The command that a refusal names.
const COMMAND: &str = "warren ctl import_definitions FILE";

/// The result of an import.
#[derive(Debug, Default, Serialize)]
pub struct ImportSummary {
    /// The import was skipped because the document's hash is that of the last one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Objects imported.
    pub objects: usize,
    /// What was left out, has no effect, or was lost to a forced change.
    pub notices: Vec<String>,
    /// The existing queues that got other arguments.
    pub updated_queues: Vec<Outcome>,
}

/// What an import would do.
#[derive(Debug, Serialize)]
pub struct ImportReport {
    /// It would be skipped because the document's hash is that of the last one.
    pub unchanged: bool,
    /// The objects that it would create or overwrite.
    pub written: Vec<String>,
    /// What would have no effect.
    pub notices: Vec<String>,
    /// The existing queues that would get other arguments.
    pub updated_queues: Vec<Outcome>,
    /// What its policies would do, what it would skip, and whether it would be refused.
    #[serde(flatten)]
    pub report: Report,
}

/// Streams one consistent version of the cluster's definitions, or a virtual host's, as chunks of JSON. They include
/// password hashes.
pub fn export(broker: &Broker, actor: &Actor, vhost: Option<&str>) -> Result<mpsc::Receiver<Result<String>>> {
    actor.require_administrator()?;
    let view = broker.metadata().projections().load();
    let find = |name: &str| {
        view.vhosts()
            .find(|vhost| *vhost.name == *name)
            .cloned()
            .ok_or_else(|| AdminError::NoSuchVhost(name.to_owned()))
    };
    let vhost = vhost.map(find).transpose()?;
    let cipher = Arc::clone(broker.parameters().uri_cipher());
    let version = broker.feature_flags().client_version();
    let (chunks, out) = mpsc::channel(BUFFERED_CHUNKS);
    warren_env::blocking::spawn(move || {
        let sink = |chunk| chunks.blocking_send(Ok(chunk)).is_ok();
        let sent = match vhost {
            Some(vhost) => export::export_vhost(&view, &cipher, &vhost, version, sink),
            None => export::export(&view, &cipher, version, sink),
        };
        match sent {
            Ok(()) | Err(ExportError::Unwanted) => {}
            Err(error) => drop(chunks.blocking_send(Err(Error::new(Code::Internal, error.to_string())))),
        }
    });
    Ok(out)
}

/// Imports a document, unless its plan is refused. If `hash` is that of the last import, only arguments can change.
#[warren_env::boxed]
pub async fn import(
    broker: &Arc<Broker>,
    actor: &Actor,
    (document, hash): (Document, Option<String>),
    options: ImportOptions,
    progress: &Progress,
) -> Result<ImportSummary> {
    actor.require_administrator()?;
    let (document, unchanged) = select(broker, document, hash.as_deref(), options);
    if unchanged && !options.updates_arguments {
        return Ok(ImportSummary { unchanged, ..ImportSummary::default() });
    }

    let still_skipped = broker.skipped_without(&document);
    let Imported { objects, mut notices, skipped, updated, .. } =
        run(broker, actor, document, options, progress).await?;
    if let Some(hash) = hash.filter(|_| !unchanged) {
        broker.metadata().write(GlobalParameter::set(IMPORTED_HASH, hash.into())).await?;
    }
    if let Some(still_skipped) = still_skipped {
        broker.keep_skipped(&still_skipped).await?;
    }

    notices.splice(..0, skipped);
    for notice in &notices {
        tracing::warn!("importing definitions: {notice}");
    }
    crate::policy_effect::all(broker).iter().for_each(crate::policy_effect::Ineffective::log);
    tracing::info!(%actor, objects, "definitions were imported");

    for plan in &updated {
        if let Some(queue) = broker.metadata().queue_target(&plan.queue.vhost, &plan.queue.name) {
            broker.await_arguments(&queue).await?;
        }
    }
    let updated_queues = updated.into_iter().map(|plan| Outcome::new(plan, options.mode())).collect();
    Ok(ImportSummary { unchanged, objects: if unchanged { 0 } else { objects }, notices, updated_queues })
}

/// The dry run of [`import`].
#[warren_env::boxed]
pub async fn plan(
    broker: &Broker,
    actor: &Actor,
    (document, hash): (Document, Option<String>),
    options: ImportOptions,
) -> Result<ImportReport> {
    actor.require_administrator()?;
    let (document, unchanged) = select(broker, document, hash.as_deref(), options);
    let planned = broker.plan_import(actor, &document, options).by(actor.name()).await;
    let ImportPlan { plan, rehearsed } = planned.map_err(|error| failed(&error, options))?;

    let report = warren_env::blocking::in_place(|| Report::new(&plan, options.is_forced, &command(options)));
    Ok(ImportReport {
        unchanged,
        written: rehearsed.written,
        notices: rehearsed.notices,
        updated_queues: plan.arguments.into_iter().map(|plan| Outcome::new(plan, Mode::DryRun)).collect(),
        report: Report { skipped: rehearsed.skipped, ..report },
    })
}

/// The part of a document that is to be imported, and whether `hash` is that of the last import.
fn select(broker: &Broker, document: Document, hash: Option<&str>, options: ImportOptions) -> (Document, bool) {
    let last = || GlobalParameter::get(&broker.metadata().tree(), IMPORTED_HASH).ok().flatten();
    match hash.is_some_and(|hash| last().is_some_and(|last| last.value == hash)) {
        false => (document, false),
        true if options.updates_arguments => (queue_arguments::existing_queues(document, broker.metadata()), true),
        true => (Document::default(), true),
    }
}

fn command(options: ImportOptions) -> String {
    format!("{COMMAND}{}", if options.updates_arguments { " --update-arguments" } else { "" })
}

fn failed(error: &ImportError, options: ImportOptions) -> Error {
    let message = format!("{IMPORT_FAILED}{error}");
    match &error.kind {
        ImportFailure::Refused(refusal) => Error::refused(refusal, &command(options)),
        ImportFailure::Rejected | ImportFailure::StepTooLarge { .. } => Error::because(Cause::ImportRejected, message),
        ImportFailure::Revoked => Error::new(Code::AccessRefused, message),
        ImportFailure::NoQuorum => Error::because(Cause::NoQuorum, message),
        ImportFailure::Timeout => Error::new(Code::Timeout, message),
    }
}

/// Imports a document, and reports how far that is.
async fn run(
    broker: &Arc<Broker>,
    actor: &Actor,
    document: Document,
    options: ImportOptions,
    progress: &Progress,
) -> Result<Imported> {
    let count = Count::default();
    let importing = broker.import_definitions(actor, document, options, &count).by(actor.name());
    tokio::pin!(importing);
    let mut logged_at = Instant::now();
    loop {
        match tokio::time::timeout(INTERVAL, &mut importing).await {
            Ok(imported) => return imported.map_err(|error| failed(&error, options)),
            Err(_) => {
                let (done, total) = count.get();
                progress.report(done, total);
                if logged_at.elapsed() >= LOG_INTERVAL {
                    logged_at = Instant::now();
                    tracing::info!(done, total, "importing definitions");
                }
            }
        }
    }
}

//! Export and import of definitions.

use std::sync::Arc;

use serde::Serialize;
use tokio::sync::mpsc;
use warren_broker::Broker;
use warren_broker::definitions::export::{self, ExportError, IMPORTED_HASH};
use warren_broker::definitions::{Costs, Count, Document, ForecastError, ImportError, ImportFailure, queue_arguments};
use warren_broker::events::Attributed;
use warren_broker::operations::admin::AdminError;
use warren_broker::operations::admin::arguments::Plan;
use warren_metastore::records::GlobalParameter;

use crate::progress::INTERVAL;
use crate::queues::arguments::{Mode, Outcome};
use crate::{Actor, Cause, Code, Error, Progress, Result};

/// Chunks of an export that are buffered for a slow reader.
const BUFFERED_CHUNKS: usize = 4;

/// The start of the error for an object that an import stopped at.
pub const IMPORT_FAILED: &str = "Failed to import definitions: ";

/// The result of an import.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ImportSummary {
    /// The import was skipped because the document's hash is that of the last one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Objects imported.
    pub objects: usize,
    /// What was left out or has no effect.
    pub notices: Vec<String>,
}

/// What an import that changes arguments would do to existing queues.
#[derive(Debug)]
pub struct Forecast {
    /// The queues that would get other arguments.
    pub updated: Vec<Outcome>,
    /// The other queues that would lose messages to the document's policies.
    pub affected: Vec<Outcome>,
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

/// Imports a document. Given its `hash`, skips it if the last import had the same one.
#[warren_env::boxed]
pub async fn import(
    broker: &Arc<Broker>,
    actor: &Actor,
    document: Document,
    hash: Option<String>,
    progress: &Progress,
) -> Result<ImportSummary> {
    actor.require_administrator()?;
    if is_unchanged(broker, hash.as_deref()) {
        return Ok(ImportSummary { unchanged: true, ..ImportSummary::default() });
    }
    Ok(run(broker, actor, (document, hash), Costs::Ignored, progress).await?.0)
}

/// Imports a document, and gives existing queues its arguments. The whole import is checked first, so one that is refused
/// changes nothing. If `hash` is that of the last import, only arguments change.
#[warren_env::boxed]
pub async fn import_with_arguments(
    broker: &Arc<Broker>,
    actor: &Actor,
    (mut document, hash): (Document, Option<String>),
    mode: Mode,
    progress: &Progress,
) -> Result<(ImportSummary, Vec<Outcome>)> {
    actor.require_administrator()?;
    let unchanged = is_unchanged(broker, hash.as_deref());
    if unchanged {
        document = queue_arguments::existing_queues(document, broker.metadata());
    }

    broker.forecast_import(actor, &document, mode).await.map_err(refused)?;
    let hash = hash.filter(|_| !unchanged);
    let (summary, plans) = run(broker, actor, (document, hash), Costs::WithArguments(mode), progress).await?;
    for plan in &plans {
        if let Some(queue) = broker.metadata().queue_target(&plan.queue.vhost, &plan.queue.name) {
            broker.await_arguments(&queue).await?;
        }
    }

    let summary = if unchanged { ImportSummary { unchanged, ..ImportSummary::default() } } else { summary };
    Ok((summary, plans.into_iter().map(|plan| Outcome::new(plan, mode)).collect()))
}

/// The dry run of [`import_with_arguments`].
#[warren_env::boxed]
pub async fn forecast(broker: &Broker, actor: &Actor, document: &Document) -> Result<Forecast> {
    actor.require_administrator()?;
    let forecast = broker.forecast_import(actor, document, Mode::DryRun).await.map_err(refused)?;
    Ok(Forecast {
        affected: forecast.affected.iter().filter_map(Outcome::of_policies).collect(),
        updated: forecast.plans.into_iter().map(|plan| Outcome::new(plan, Mode::DryRun)).collect(),
    })
}

fn is_unchanged(broker: &Broker, hash: Option<&str>) -> bool {
    let last = || GlobalParameter::get(&broker.metadata().tree(), IMPORTED_HASH).ok().flatten();
    hash.is_some_and(|hash| last().is_some_and(|last| last.value == hash))
}

fn refused(error: ForecastError) -> Error {
    match error {
        ForecastError::Arguments(_) => Error::new(Code::Invalid, error.to_string()),
        ForecastError::Refused(error) => error.into(),
        ForecastError::Import(error) => failed(&error),
    }
}

fn failed(error: &ImportError) -> Error {
    let message = format!("{IMPORT_FAILED}{error}");
    match error.kind {
        ImportFailure::Rejected => Error::because(Cause::ImportRejected, message),
        ImportFailure::Revoked => Error::new(Code::AccessRefused, message),
        ImportFailure::NoQuorum => Error::because(Cause::NoQuorum, message),
        ImportFailure::Timeout => Error::new(Code::Timeout, message),
    }
}

/// Imports a document and stores its hash. Also returns the changes of arguments.
async fn run(
    broker: &Arc<Broker>,
    actor: &Actor,
    (document, hash): (Document, Option<String>),
    costs: Costs,
    progress: &Progress,
) -> Result<(ImportSummary, Vec<Plan>)> {
    let count = Count::default();
    let importing = broker.import_definitions_as(actor, document, &count, costs).by(actor.name());
    tokio::pin!(importing);
    let imported = loop {
        match tokio::time::timeout(INTERVAL, &mut importing).await {
            Ok(imported) => break imported,
            Err(_) => {
                let (done, total) = count.get();
                progress.report(done, total);
            }
        }
    };
    let imported = imported.map_err(|error| failed(&error))?;
    if let Some(hash) = hash {
        broker.metadata().write(GlobalParameter::set(IMPORTED_HASH, hash.into())).await?;
    }
    for notice in &imported.notices {
        tracing::warn!("importing definitions: {notice}");
    }
    crate::policy_effect::all(broker).iter().for_each(crate::policy_effect::Ineffective::log);
    tracing::info!(%actor, objects = imported.objects, "definitions were imported");
    Ok((ImportSummary { unchanged: false, objects: imported.objects, notices: imported.notices }, imported.updated))
}

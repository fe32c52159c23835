//! Export and import of definitions.

use std::sync::Arc;

use serde::Serialize;
use tokio::sync::mpsc;
use warren_broker::Broker;
use warren_broker::definitions::export::{self, ExportError, IMPORTED_HASH};
use warren_broker::definitions::{Count, Document, ImportFailure};
use warren_broker::events::Attributed;
use warren_broker::operations::admin::AdminError;
use warren_metastore::records::GlobalParameter;

use crate::progress::INTERVAL;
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
    let (chunks, out) = mpsc::channel(BUFFERED_CHUNKS);
    warren_env::blocking::spawn(move || {
        let sink = |chunk| chunks.blocking_send(Ok(chunk)).is_ok();
        let sent = match vhost {
            Some(vhost) => export::export_vhost(&view, &cipher, &vhost, sink),
            None => export::export(&view, &cipher, sink),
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
    if let Some(hash) = &hash {
        let last = GlobalParameter::get(&broker.metadata().tree(), IMPORTED_HASH).ok().flatten();
        if last.is_some_and(|last| last.value == hash.as_str()) {
            return Ok(ImportSummary { unchanged: true, ..ImportSummary::default() });
        }
    }
    let count = Count::default();
    let importing = broker.import_definitions_as(actor, document, &count).by(actor.name());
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
    let imported = imported.map_err(|error| {
        let message = format!("{IMPORT_FAILED}{error}");
        match error.kind {
            ImportFailure::Rejected => Error::because(Cause::ImportRejected, message),
            ImportFailure::Revoked => Error::new(Code::AccessRefused, message),
            ImportFailure::NoQuorum => Error::because(Cause::NoQuorum, message),
            ImportFailure::Timeout => Error::new(Code::Timeout, message),
        }
    })?;
    if let Some(hash) = hash {
        broker.metadata().write(GlobalParameter::set(IMPORTED_HASH, hash.into())).await?;
    }
    for notice in &imported.notices {
        tracing::warn!("importing definitions: {notice}");
    }
    crate::policy_effect::all(broker).iter().for_each(crate::policy_effect::Ineffective::log);
    tracing::info!(%actor, objects = imported.objects, "definitions were imported");
    Ok(ImportSummary { unchanged: false, objects: imported.objects, notices: imported.notices })
}

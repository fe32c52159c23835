//! Reads one version of the metadata for a backup: definitions, the list of queues, and the state of MQTT and links.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;
use warren_broker::definitions::export::export;
use warren_broker::extension::SHOVEL;
use warren_broker::moves::queue_config;
use warren_broker::{Broker, clock};
use warren_management::{Error as NodeError, Result};
use warren_metastore::projections::{QueueTarget, View};
use warren_metastore::records::{LinkName, MqttRetained, MqttSession, Parameter, QueueKind, ShovelPosition};
use warren_metastore::tree::Tree;

use super::destinations::Destinations;
use crate::format::manifest::{Limits, QueueEntry, Retention};
use crate::format::page::{ITEM_BYTES, PAGE_BYTES, Page, Position, Retained};
use crate::protocol::answers::CatalogPart;

const QUEUES_PER_REPLY: usize = 2048;

/// The catalog's parts, each with its page. `None` marks a complete catalog, so a channel that closes without it means
/// that the reading thread failed.
pub type Parts = mpsc::Receiver<Result<Option<(CatalogPart, Bytes)>>>;

/// How much of the metadata is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    Queues,
}

/// Starts to read what this node has applied now.
pub fn read(broker: Arc<Broker>, scope: Scope) -> Result<Parts> {
    let (parts, receiver) = mpsc::channel(1);
    let read = move || {
        let view = broker.metadata().projections().load();
        let send = |part, page| parts.blocking_send(Ok(Some((part, page)))).is_ok();
        let piece = |definitions| send(CatalogPart { definitions, ..CatalogPart::default() }, Bytes::new());
        let exported = match scope {
            Scope::All => {
                export(&view, broker.parameters().uri_cipher(), broker.feature_flags().client_version(), piece)
            }
            Scope::Queues => Ok(()),
        };
        for some in queues(&broker, &view).chunks(QUEUES_PER_REPLY) {
            send(CatalogPart { queues: some.to_vec(), ..CatalogPart::default() }, Bytes::new());
        }
        if scope == Scope::All {
            records(&view, &|page| _ = send(CatalogPart::default(), page.encode_to_vec().into()));
        }
        let _ = parts.blocking_send(exported.map(|()| None).map_err(NodeError::internal));
    };
    warren_env::blocking::thread("backup-catalog", read).map_err(NodeError::internal)?;
    Ok(receiver)
}

/// Lists the queues to back up, with those that pass messages on before their likely targets. That keeps leases short,
/// and a restore, which works backwards, fills the targets first.
fn queues(broker: &Broker, view: &View) -> Vec<QueueEntry> {
    let mut entries = Vec::new();
    let mut destinations = Destinations::default();
    for target in view.vhosts().filter_map(|vhost| view.vhost(&vhost.name)).flat_map(|vhost| vhost.queues()) {
        let queue = target.record();
        if queue.exclusive_owner.is_some() || queue.kind == QueueKind::MqttQos0 {
            continue;
        }
        let config = queue_config(broker, target);
        if let Some(to) = &config.dead_letter {
            destinations.add(view, &queue.vhost, &to.exchange, to.routing_key.as_deref());
        }
        entries.push(QueueEntry {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            kind: queue.kind.name().to_owned(),
            holds_for: queue.holds_for().map(str::to_owned),
            paused: queue.pause().is_paused(),
            passes_on: config.dead_letter.is_some() && queue.kind != QueueKind::Stream,
            is_transient: !queue.durable,
            limits: Some(Limits { messages: config.max_length, bytes: config.max_length_bytes }),
            retention: retention(broker, target),
            ..QueueEntry::default()
        });
    }
    for entry in &mut entries {
        entry.is_origin = entry.holds_for.is_none() && !destinations.has(&entry.vhost, &entry.name);
    }
    entries.sort_by_cached_key(|entry| {
        (entry.is_stream(), entry.holds_for.is_none(), !entry.passes_on, entry.vhost.clone(), entry.name.clone())
    });
    entries
}

/// A queue's effective retention, from its arguments and policies.
pub fn retention(broker: &Broker, queue: &QueueTarget) -> Option<Retention> {
    if queue.kind != QueueKind::Stream {
        return Some(Retention { age_ms: queue_config(broker, queue).message_ttl_ms, bytes: None });
    }
    let config = broker.metadata().stream_config(queue.group)?;
    Some(Retention { age_ms: config.max_age_ms, bytes: config.max_bytes })
}

fn records(view: &View, send: &dyn Fn(Page)) {
    let mut page = Page::default();
    let mut bytes = 0;
    let mut make_room = |page: &mut Page, size: usize| {
        if bytes >= PAGE_BYTES {
            bytes = 0;
            send(std::mem::take(page));
        }
        bytes += size + ITEM_BYTES;
    };
    for vhost in view.vhosts() {
        for session in MqttSession::list(view.tree(), &vhost.name).map(|stored| stored.record) {
            make_room(&mut page, session.encoded_len());
            page.sessions.push(MqttSession { will_due_ms: session.will_due_ms.map(clock::to_wall), ..session });
        }
        MqttRetained::visit(view.tree(), &vhost.name, "", &mut |MqttRetained { container, .. }| {
            make_room(&mut page, container.len());
            page.retained.push(Retained { vhost: vhost.name.to_string(), content: Bytes::from_owner(container) });
        });
        for position in positions(view.tree(), &vhost.name) {
            make_room(&mut page, position.encoded_len());
            page.positions.push(position);
        }
        if let Some(name) = LinkName::inherited(view.tree(), &vhost.name) {
            make_room(&mut page, vhost.name.len() + name.len());
            page.link_names.insert(vhost.name.to_string(), name);
        }
    }
    send(page);
}

/// The positions of a virtual host's shovels. They are read before any queue is opened, so the backup's copy of a
/// destination is at least as new as its shovel's position.
fn positions(tree: &Tree, vhost: &str) -> Vec<Position> {
    let parameters = Parameter::list(tree, vhost).unwrap_or_default();
    let shovels = parameters.iter().filter(|parameter| *parameter.component == *SHOVEL);
    shovels
        .filter_map(|shovel| {
            let mut record = ShovelPosition::get(tree, Some(vhost), &shovel.name).ok()??;
            record.restored.get_or_insert(shovel.create_revision.0);
            Some(Position { vhost: vhost.to_owned(), shovel: shovel.name.to_string(), record })
        })
        .collect()
}

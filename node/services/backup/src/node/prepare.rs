//! The steps of a restore that read or change only the metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;
use serde_json::Value;
use warren_broker::access::Principal;
use warren_broker::definitions::Document;
use warren_broker::definitions::queue_arguments::with_former_sets;
use warren_broker::feature_flags::Release;
use warren_broker::metadata::batch::{Item, MANY, write_all};
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::operations::{Context, QueueSpec};
use warren_broker::{clock, field_json};
use warren_management::{Error as NodeError, Result, definitions};
use warren_metastore::machine::Write;
use warren_metastore::records::{
    Cluster, Hold, LinkName, MqttRetained, MqttSession, QueueKind, RestoreProgress, UpstreamQueue, User,
};
use warren_proto::message::Message;

use super::Node;
use crate::format::manifest::QueueEntry;
use crate::format::page::{Page, Position, Retained};
use crate::protocol::answers::{Begun, Notices, Start, Survey};
use crate::{Error, QueueName};

/// An MQTT session's encoded flows when it has none: a packet identifier and three empty lists.
const NO_FLOWS: [u8; 8] = [0; 8];
/// An upper bound on a write's size without its record. The write's paths repeat names of up to 255 bytes.
const WRITE_BYTES: usize = 2048;

impl Node {
    pub(super) fn survey(&self) -> Result<Survey> {
        let view = self.broker.metadata().projections().load();
        let users = User::list(view.tree())?.iter().map(|user| user.name.to_string()).collect();
        Ok(Survey {
            users,
            cluster: Cluster::internal_id(view.tree())?,
            has_warren_0_8: true,
            can_search: true,
            vhosts: view.vhosts().map(|vhost| vhost.name.to_string()).collect(),
            own_moves: self.own_moves(),
        })
    }

    /// How far this backup has been restored into the queue, if its restore has begun.
    pub(super) fn progress(&self, queue: &QueueName, backup: u64) -> Result<Option<RestoreProgress>> {
        let progress = RestoreProgress::get(&self.broker.metadata().tree(), &queue.vhost, &queue.name)?;
        Ok(progress.filter(|progress| progress.backup == backup))
    }

    pub(super) async fn check(&self, backup: u64, queues: &[QueueEntry], append: bool, again: bool) -> Result<()> {
        self.fence().await?;
        for entry in queues.iter().filter(|entry| entry.file.pages > 0) {
            let queue = QueueName::from(entry);
            let Some(target) = self.broker.metadata().queue_target(&queue.vhost, &queue.name) else { continue };
            if entry.is_stream() != (target.kind == QueueKind::Stream) || target.kind == QueueKind::MqttQos0 {
                return Err(Error::WrongType { queue, found: target.kind.name(), expected: entry.kind.clone() }.into());
            }
            if !again && self.progress(&queue, backup)?.is_some() {
                continue;
            }
            match self.broker.queue_stats(&target, QUEUE_TIMEOUT).await?.messages() {
                1.. if entry.is_stream() => return Err(Error::StreamInUse(queue).into()),
                messages @ 1.. if !append => return Err(Error::Occupied { queue, messages }.into()),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn compare_retention(&self, queues: &[QueueEntry]) -> Notices {
        let notice = |entry: &QueueEntry| {
            let queue = QueueName::from(entry);
            let target = self.broker.metadata().queue_target(&queue.vhost, &queue.name)?;
            let keeps_less = !super::catalog::retention(&self.broker, &target)?.covers(entry.retention?);
            keeps_less
                .then(|| format!("{queue} has a lower message-ttl or retention than it had, and may remove messages"))
        };
        Notices { notices: queues.iter().filter(|entry| entry.messages > 0).filter_map(notice).collect() }
    }

    pub(super) async fn define(&self, text: Bytes, is_forced: bool) -> Result<Notices> {
        let parsed = warren_env::blocking::spawn(move || Document::parse(&text)).await.map_err(NodeError::internal)?;
        let document = parsed.map_err(NodeError::internal)?;
        // A restore names what it skips in its warnings. Stopping there would leave the messages unrestored.
        let options = definitions::ImportOptions { is_forced, allows_skips: true, updates_arguments: false };
        let imported =
            definitions::import(&self.broker, &self.actor, (document, None), options, &Default::default()).await;
        let summary = imported.map_err(|error| error.naming_command("warren backup restore BACKUP"))?;
        Ok(Notices { notices: summary.notices })
    }

    /// Declares a server-named or transient queue unless it exists. Such a queue is always a classic queue.
    pub(super) async fn declare(&self, definition: &Value) -> Result<()> {
        let [vhost, name] = ["vhost", "name"].map(|field| definition[field].as_str().unwrap_or_default());
        if self.broker.metadata().queue_target(vhost, name).is_some() {
            return Ok(());
        }
        self.broker.topology().check_queue_limit(vhost, name)?;
        let spec = QueueSpec {
            name: name.to_owned(),
            passive: false,
            durable: definition["durable"] == true,
            exclusive: false,
            auto_delete: definition["auto_delete"] == true,
            nowait: true,
            arguments: field_json::table(&definition["arguments"]).map_err(NodeError::internal)?,
        };
        let caller = Context { user: Principal::system("definitions"), vhost: vhost.into(), connection: 0 };
        let queue = self.broker.topology().plan_queue(&caller, QueueKind::Classic, &spec);
        let former = &definition["warren_former_arguments"];
        let queue = with_former_sets(queue, former).map_err(NodeError::internal)?;
        self.broker.metadata().write(queue.create_if_absent()).await?;
        Ok(())
    }

    pub(super) async fn begin(&self, backup: u64, queues: &[QueueEntry], again: bool) -> Result<Begun> {
        self.fence().await?;
        let mut starts = Vec::new();
        let mut writes = Vec::new();
        for entry in queues {
            let queue = QueueName::from(entry);
            let begin = RestoreProgress::begin(&self.broker.metadata().tree(), &queue.vhost, &queue.name, backup);
            let progress = self.progress(&queue, backup)?.filter(|_| !again);
            let mut start = Start { pages: progress.map_or(0, |progress| progress.pages), ..Start::default() };
            if start.pages > 0 && !entry.is_stream() {
                let target = self.target(&queue).await?;
                start.depth = self.broker.queue_stats(&target, QUEUE_TIMEOUT).await.ok().map(|stats| stats.messages());
            }
            starts.push(start);
            if progress.is_some() || entry.file.pages == 0 && !entry.paused {
                continue;
            }
            // Create a holding queue here if it is missing. The one for MQTT's delayed messages is not created by
            // importing the definitions.
            let exchange =
                entry.holds_for.as_ref().and_then(|name| self.broker.metadata().exchange(&queue.vhost, name));
            if let Some((exchange, hold)) = exchange.zip(Hold::of_queue(&queue.name, QueueKind::Quorum)) {
                self.broker.topology().ensure_holding_queue(&exchange, hold).await?;
            }
            self.target(&queue).await?;
            if entry.paused {
                self.broker
                    .topology()
                    .set_paused(&warren_management::Actor::Operator, &queue.vhost, &queue.name, true)
                    .await?;
            }
            writes.push((begin, 0));
        }
        self.write(writes).await?;
        Ok(Begun { starts })
    }

    /// Restores MQTT sessions, retained messages and the state of links. Those that the cluster already has are newer
    /// than the backup, and are kept.
    pub(super) async fn restore_records(&self, page: Page, only: Option<&str>) -> Result<()> {
        self.fence().await?;
        let tree = self.broker.metadata().tree();
        let mut writes = Vec::new();
        let is_wanted = |vhost: &str| only.is_none_or(|only| only == vhost);
        for session in page.sessions {
            if !is_wanted(&session.vhost) || MqttSession::get(&tree, &session.vhost, &session.client_id)?.is_some() {
                continue;
            }
            // Restore the session as disconnected and without flows. The client has kept running since the backup, so a
            // stored packet identifier could make a new publish look like a duplicate. The old connection's number may
            // now belong to another client.
            let session = MqttSession {
                flows: NO_FLOWS.to_vec(),
                incarnation: 0,
                disconnected_ms: Some(clock::now_ms()),
                will_due_ms: session.will_due_ms.map(clock::from_wall),
                ..session
            };
            let shares = session.shares.iter().map(|share| share.join(&session.vhost, &session.client_id));
            writes.push((
                shares.fold(session.put(), Write::and),
                session.encoded_len() + session.shares.len() * WRITE_BYTES,
            ));
        }
        for Retained { vhost, content } in page.retained {
            let message = Message::parse(content.clone()).map_err(NodeError::internal)?;
            let key = message.mqtt_key();
            if is_wanted(&vhost) && MqttRetained::get(&tree, &vhost, key).is_none() {
                writes.push((MqttRetained::put(&vhost, key, content[..].into()), content.len()));
            }
        }
        for Position { vhost, shovel, record } in page.positions {
            if is_wanted(&vhost) {
                writes.push((record.restore(&vhost, &shovel), record.encoded_len()));
            }
        }
        let mut link_names = page.link_names;
        link_names.retain(|vhost, _| is_wanted(vhost));
        writes.extend(self.inherit(&link_names));
        self.write(writes).await
    }

    /// The writes that give virtual hosts these link names. One whose links have upstream queues already keeps its name.
    fn inherit(&self, link_names: &BTreeMap<String, String>) -> Vec<(Write, usize)> {
        if link_names.is_empty() || !self.broker.feature_flags().has(Release::V0_11) {
            return Vec::new();
        }

        let view = self.broker.metadata().projections().load();
        let linked: BTreeSet<String> =
            UpstreamQueue::all(&view).into_iter().map(|stored| stored.record.vhost).collect();
        let unlinked = link_names.iter().filter(|(vhost, _)| !linked.contains(*vhost));
        unlinked.filter_map(|(vhost, name)| Some((LinkName::inherit(view.tree(), vhost, name)?, name.len()))).collect()
    }

    /// Applies writes in batches. Each write comes with the size of its record.
    pub(super) async fn write(&self, writes: Vec<(Write, usize)>) -> Result<()> {
        let item = |(index, (write, bytes))| Item { index, write, bytes: bytes + WRITE_BYTES };
        let items: Vec<Item> = writes.into_iter().enumerate().map(item).collect();
        let written = write_all(self.broker.metadata(), Box::new(items.into_iter()), MANY, |_| ()).await;
        written.map_err(|refused| refused.error.into())
    }
}

//! Makes a classic queue a quorum queue: it is mirrored first, and then one write changes its type.

use std::time::Duration;

use warren_cluster::metadata::WriteError;
use warren_env::time::Instant;
use warren_metastore::records::{Conversion, MqttShare, Queue, QueueKind, Stored};
use warren_proto::ids::GroupId;
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::classic::Overflow;
use warren_queues::quorum::Config;

use super::{Disabled, Mirroring, StepError, check_convertible};

/// Arguments that quorum queues refuse and that do not change what clients see. A highest priority above 0 is an
/// obstacle.
pub(super) const DROPPED: [&str; 4] = ["x-queue-mode", "x-queue-version", "x-queue-master-locator", "x-max-priority"];
/// Policy keys that apply to both queue types, but are not part of a machine's configuration and so are compared
/// separately.
const POLICY_KEYS: [&str; 4] =
    ["federation-upstream", "federation-upstream-pattern", "federation-upstream-set", "protected-from-deletion"];
const POLL: Duration = Duration::from_millis(50);
/// How long a queue has to list its consumers.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that keeps a queue from becoming a quorum queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Obstacle {
    #[error("it is {0}")]
    Property(&'static str),
    #[error("it has {0}")]
    Argument(&'static str),
    #[error("its {0} would change (a policy with ha-* keys or for classic queues does not apply to quorum queues)")]
    Setting(&'static str),
    #[error("it has an exclusive consumer, and a quorum queue would let others join that one")]
    ExclusiveConsumer,
    #[error("quorum queues are disabled by the configuration")]
    TypeDisabled,
    #[error("too few nodes are in service for its replicas")]
    TooFewNodes,
}

/// Why a queue is not a quorum queue yet.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum ConvertError {
    #[error("the queue does not exist")]
    NotFound,
    #[error("queues cannot be converted: {0}")]
    Disabled(#[from] Disabled),
    #[error("the queue cannot become a quorum queue:{}", .0.iter().map(|why| format!("\n * {why}")).collect::<String>())]
    Obstacles(Vec<Obstacle>),
    #[error(transparent)]
    Metadata(#[from] WriteError),
    #[error(
        "timed out, but the conversion continues: see `list_queues name type conversion conversion_progress members`"
    )]
    Timeout,
}

impl Mirroring {
    /// Converts a classic queue to a quorum queue, and waits until it is done. Succeeds at once for a quorum queue.
    #[warren_env::boxed]
    pub async fn convert_to_quorum(&self, group: GroupId, timeout: Duration) -> Result<(), ConvertError> {
        let started = Instant::now();
        loop {
            let stored = self.metadata.queue_of_group(group).ok_or(ConvertError::NotFound)?;
            if stored.kind == QueueKind::Quorum {
                return Ok(());
            }

            // The request goes into the queue's record, where the node that serves the queue finds it.
            if !stored.conversion().to_quorum {
                check_convertible(&self.metadata)?;
                // Assume no exclusive consumer if the queue does not reply. It is asked again before the last step.
                self.check_obstacles(&stored, self.has_exclusive_consumer(&stored).await.unwrap_or(false))?;
                let queue = stored.with_conversion(Conversion { to_quorum: true, ..stored.conversion() });
                match self.metadata.write(queue.update(stored.mod_revision)).await {
                    Err(WriteError::Refused(_)) if started.elapsed() < timeout => {}
                    outcome => drop(outcome?),
                }
            } else if started.elapsed() >= timeout {
                return Err(ConvertError::Timeout);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// `None` if the queue does not reply.
    pub(super) async fn has_exclusive_consumer(&self, queue: &Queue) -> Option<bool> {
        let target = self.metadata.queue_target(&queue.vhost, &queue.name)?;
        let stats = self.router.queue_stats(&target, STATS_TIMEOUT).await.ok()?;
        Some(stats.consumers.iter().any(|consumer| consumer.exclusive))
    }

    pub(super) fn check_obstacles(&self, queue: &Queue, has_exclusive_consumer: bool) -> Result<(), ConvertError> {
        use Obstacle::{Argument, Property, Setting};
        if queue.kind != QueueKind::Classic {
            return Err(ConvertError::Obstacles(vec![Property("not a classic queue")]));
        }

        // Other policies may match once the type has changed, so the settings are worked out for both types.
        let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
        let policies = |kind| warren_policy::merged(&self.metadata.queue_policies(&queue.vhost, &queue.name, kind));
        let classic = warren_policy::classic_config(&arguments, &policies(QueueKind::Classic));
        let old = Config::mirrored(&classic);
        let before = policies(QueueKind::Classic);
        let policies = policies(QueueKind::Quorum);
        let nodes = self.metadata.nodes();
        let away = self.placer.drained_nodes();
        let serving =
            nodes.iter().filter(|node| self.queue_transport.is_up(node.id) && !away.contains(&node.id)).count();
        let new = warren_policy::quorum_config(&arguments, &policies, &Config::default());
        let route = |config: &Config| config.dead_letter.clone().map(|to| (to.exchange, to.routing_key));
        let rejects_to_dlx = classic.overflow == Overflow::RejectPublishDlx;
        let options = warren_policy::quorum_options(&arguments, &policies);
        let deduplication = warren_policy::classic_deduplication(&arguments, &before);

        let drops = |kind, policies| warren_policy::drops_dead_letters(kind, &arguments, policies);

        let checks = [
            (queue.exclusive_owner.is_some(), Property("exclusive")),
            (has_exclusive_consumer, Obstacle::ExclusiveConsumer),
            (!queue.durable, Property("not durable")),
            (queue.auto_delete, Property("auto-delete")),
            (queue.name.starts_with("amq."), Property("server-named")),
            (classic.max_priority > 0, Argument("x-max-priority")),
            (rejects_to_dlx, Argument("the overflow reject-publish-dlx")),
            (!rejects_to_dlx && (old.overflow != new.overflow || options.dead_letters_rejected), Setting("overflow")),
            (old.max_length != new.max_length, Setting("max-length")),
            (old.max_length_bytes != new.max_length_bytes, Setting("max-length-bytes")),
            (old.message_ttl_ms != new.message_ttl_ms, Setting("message-ttl")),
            (old.consumer_timeout_ms != new.consumer_timeout_ms, Setting("consumer-timeout")),
            (old.expires_ms != new.expires_ms, Setting("expires")),
            (route(&old) != route(&new), Setting("dead-letter exchange or key")),
            (
                drops(QueueKind::Classic, &before) != drops(QueueKind::Quorum, &policies),
                Setting("dead-letter strategy"),
            ),
            (
                deduplication != warren_policy::quorum_features(&arguments, &policies).deduplication,
                Setting("deduplication"),
            ),
            (
                serving.max(queue.members.len()) < nodes.len().min(self.config.initial_cluster_size),
                Obstacle::TooFewNodes,
            ),
            (
                self.config.disabled_queue_types.iter().any(|name| *name == QueueKind::Quorum.name()),
                Obstacle::TypeDisabled,
            ),
        ];

        let keys = POLICY_KEYS.map(|key| (before.get(key) != policies.get(key), Setting(key)));
        let found: Vec<Obstacle> =
            checks.into_iter().chain(keys).filter_map(|(is_found, obstacle)| is_found.then_some(obstacle)).collect();
        if found.is_empty() { Ok(()) } else { Err(ConvertError::Obstacles(found)) }
    }

    /// The last step. A policy may have changed since the request, or an exclusive consumer may have come, and then
    /// the queue stays classic.
    pub(super) async fn become_quorum(&self, stored: &Stored<Queue>) -> Result<(), StepError> {
        let mut queue = stored.with_conversion(Conversion::default());
        // Skip the checks for the queue of an MQTT shared subscription: `mqtt.durable_queue_type` decides its type,
        // whatever policies then apply.
        let is_shared = queue.name.starts_with(MqttShare::QUEUE_PREFIX);
        let checked = if is_shared {
            Ok(())
        } else {
            self.check_obstacles(stored, self.has_exclusive_consumer(stored).await.ok_or(StepError::Stopped)?)
        };
        if checked.is_ok() {
            queue = Queue { kind: QueueKind::Quorum, ..queue.map_arguments(quorum_arguments) };
        }

        self.metadata.write(queue.update(stored.mod_revision)).await?;
        match checked {
            Ok(()) => tracing::info!(queue = %queue.name, vhost = %queue.vhost, "queue became a quorum queue"),
            Err(error) => {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, ?error, "conversion to a quorum queue abandoned")
            }
        }
        Ok(())
    }
}

/// The arguments of the quorum queue that a classic queue with these arguments becomes.
fn quorum_arguments(classic: &[u8]) -> Vec<u8> {
    let mut arguments = FieldTable::decode_bare(classic).unwrap_or_default();
    DROPPED.into_iter().for_each(|name| drop(arguments.remove(name)));
    arguments.set("x-queue-type", FieldValue::text(QueueKind::Quorum.name()));
    arguments.to_bytes().to_vec()
}

//! The leader's part of machine version 6: it keeps the queue's options current, and reads the schedule ids of publishes.

use bytes::Bytes;
use warren_cluster::policy::QuorumSettings;
use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::message::directives::Directives;
use warren_queues::outbox::Stamp;
use warren_queues::quorum::{Attributes, Encoder, Enqueue, MV6, Operation, Options, Schedule, Scheduled, Via};
use warren_queues::{Origin, StoredMessage};
use warren_raft::machine::GroupCx;

use super::QuorumMachine;
use crate::queue::protocol::QueuedMessage;
use crate::queue::put::Mark;

/// What a leader knows of its queue's options besides those that it has applied.
#[derive(Debug, Default)]
pub(super) struct OptionsLeader {
    /// The options that were appended last.
    appended: Option<Options>,
    /// Whether this process has warned of a setting that has no effect yet.
    has_warned: bool,
}

impl OptionsLeader {
    /// What was appended may never commit.
    pub fn forget_appended(&mut self) {
        self.appended = None;
    }
}

impl QuorumMachine {
    /// The options at the end of the log.
    fn latest_options(&self) -> Options {
        self.options.appended.unwrap_or_else(|| self.queue.options())
    }

    /// The options that the queue should have. `settings` is `None` while the node has not caught up with the metadata.
    pub(super) fn wanted_options(&self, settings: Option<&QuorumSettings>) -> Options {
        match (settings, self.latest_options()) {
            (Some(settings), _) => {
                let mut options = settings.options;
                options.requeues_to_back = self.context.requeues_to_back
                    && settings.config.delivery_limit.is_none()
                    && self.kind() == QueueKind::Quorum;
                options
            }
            // A node that is starting must not undo what policies have set.
            (None, latest) if latest != Options::default() => latest,
            (None, _) => self.declared.options,
        }
    }

    /// Appends these options, unless the queue has them. If the batch is full, it tries again before the next request.
    pub(super) fn configure_options(&mut self, wanted: Options, out: &mut BatchBuilder) {
        if wanted == self.latest_options() || out.effective() < MV6 {
            return;
        }
        match Encoder::for_group(out.effective()).encode_operation(&Operation::SetOptions(wanted), out) {
            Ok(_) => self.options.appended = Some(wanted),
            Err(_) => self.configure_at = 0,
        }
    }

    /// Warns once of a setting that the queue has and does not act on.
    pub(super) fn warn_of_unused_options(&mut self, settings: &QuorumSettings, out: &BatchBuilder) {
        let problem = if settings.has_outdated_overflow {
            "queue is older than its overflow reject-publish-dlx and keeps dropping its head: \
             set a policy with that overflow once warren_0.5.0 is enabled, or create the queue anew"
        } else if out.effective() < MV6 && self.wanted_options(Some(settings)) != Options::default() {
            "queue has settings that wait for machine version 6"
        } else {
            self.options.has_warned = false;
            return;
        };
        if !std::mem::replace(&mut self.options.has_warned, true) {
            tracing::warn!(queue = %settings.name, vhost = %settings.vhost, "{problem}");
        }
    }

    /// The operation for a publish that names a schedule id, in a queue that has opted in. `None` for any other.
    pub(super) fn scheduled(&self, origin: Origin, message: &QueuedMessage, cx: &GroupCx<'_>) -> Option<Operation> {
        let (stamp, head) = Stamp::split(&message.head);
        let (mark, head) = Mark::split(head).map_or((None, head), |(mark, head)| (Some(mark), head));
        let directives = Directives::of(head)?;
        let mut handling = self.handling(&directives, cx).unwrap_or_default();
        let via = match (stamp, mark) {
            (Some(stamp), _) => Via::Outbox(stamp),
            (None, Some(Mark { due_at_ms, put })) => {
                handling.not_before_ms = Some(due_at_ms).filter(|at| *at > 0);
                Via::Put(put?)
            }
            (None, None) => Via::Client,
        };

        // A reminder that is moved to a time which has just passed still replaces the old one.
        let is_delayed = handling.not_before_ms.is_some() || directives.has_queue_delay();
        let own_id = directives.schedule_id().filter(|_| is_delayed);
        let schedule = match (directives.schedule_cancel(), own_id) {
            // What these headers asked for was done when the message was published.
            _ if mark.is_some() || directives.is_dead_letter() => Schedule::Keep(own_id?.ok()?),
            (Some(Ok(id)), _) => Schedule::Cancel(id),
            (None, Some(Ok(id))) => Schedule::Replace(id),
            // An outbox would send a refused message again for ever, so it is stored as an ordinary one.
            (Some(Err(_)), _) | (None, Some(Err(_))) if via == Via::Client => Schedule::Invalid,
            _ => return None,
        };

        let stored = match schedule {
            Schedule::Cancel(_) | Schedule::Invalid => StoredMessage::new(0, Bytes::new())?,
            _ => StoredMessage::new(u32::try_from(head.len()).ok()?, [head, &message.body[..]].concat().into())?,
        };
        let Attributes { delivery_count, priority, ttl_ms } = message.attributes;
        let enqueue = Enqueue { origin: Some(origin), delivery_count, priority, ttl_ms, message: stored };
        Some(Operation::Scheduled(Box::new(Scheduled { schedule, via, enqueue, handling })))
    }
}

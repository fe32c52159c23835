//! The leader's part of delays, deduplication and groups. It reads the headers of each publish, so they work alike for
//! every protocol, for dead letters and for shovels.

use std::sync::atomic::{AtomicU64, Ordering};

use warren_cluster::policy;
use warren_metastore::records::{Definition, Hold, QueueKind};
use warren_proto::batch::BatchBuilder;
use warren_proto::message::directives::Directives;
use warren_proto::table::FieldTable;
use warren_queues::Origin;
use warren_queues::outbox::Stamp;
use warren_queues::quorum::{
    Deduplication, EncodeError, Encoder, Features, GateCounts, Handling, MV4, MV5, MV6, Operation, Options,
};
use warren_raft::defect::Defect;
use warren_raft::machine::GroupCx;
use warren_raft::runtime::clock::{local_ms, max_lag_ms};

use super::{QuorumMachine, legacy_put};
use crate::queue::protocol::QueuedMessage;
use crate::queue::put::Mark;

/// What happened since this node started in the queues that it led.
#[derive(Debug, Default)]
pub struct GateTotals {
    /// Publishes that were dropped for their key.
    pub duplicates: AtomicU64,
    /// Keys that were forgotten early.
    pub evictions: AtomicU64,
    /// Messages that left a holding queue and reached a queue.
    pub routed: AtomicU64,
    /// Messages that left a holding queue without a route.
    pub unroutable: AtomicU64,
}

impl GateTotals {
    pub(in crate::queue) fn add(&self, before: &GateCounts, after: &GateCounts) {
        // All shards share the counters, so most entries should not touch them.
        if (before.duplicates, before.evictions) != (after.duplicates, after.evictions) {
            // The counts fall to zero when a mirrored queue leaves its group.
            self.duplicates.fetch_add(after.duplicates.saturating_sub(before.duplicates), Ordering::Relaxed);
            self.evictions.fetch_add(after.evictions.saturating_sub(before.evictions), Ordering::Relaxed);
        }
    }
}

/// What a queue's arguments alone say.
#[derive(Debug, Default)]
pub(super) struct Declared {
    pub hold: Option<Hold>,
    has_groups: bool,
    features: Features,
    pub options: Options,
}

impl QuorumMachine {
    /// Sets the features that the queue was declared with.
    pub fn with_features(self, arguments: &FieldTable) -> Self {
        let features = policy::quorum_features(arguments, &Definition::new());
        let mut options = policy::quorum_options(arguments, &Definition::new());
        // Only the metadata tells whether the queue is new enough for that overflow.
        options.dead_letters_rejected = false;

        let has_groups = policy::has_message_groups(arguments);
        let declared = Declared { hold: policy::hold(arguments), has_groups, features, options };
        QuorumMachine { declared, ..self }
    }

    /// The features at the end of the log.
    fn latest_features(&self) -> Features {
        self.appended_features.unwrap_or_else(|| self.queue.features())
    }

    /// Appends the features that the queue should have, unless it has them.
    pub(super) fn configure_features(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let latest = self.latest_features();
        // A node that is starting does not know the policies yet, and must not undo what they have set.
        let fallback = if latest == Features::default() { self.declared.features } else { latest };
        let wanted = self.context.metadata.settings(cx.group).map_or(fallback, |settings| settings.features);
        let wanted = Features { pause: wanted.pause.max(latest.pause), ..wanted };
        if wanted == latest || out.effective() < MV4 {
            return;
        }
        self.append_features(wanted, out);
    }

    /// Evicts all but `keep` keys, by lowering the queue's limit and raising it again. Every member that has keys knows
    /// these commands, whatever its release.
    pub(super) fn evict_keys(&mut self, keep: u64, out: &mut BatchBuilder) {
        let latest = self.latest_features();
        if let Some(deduplication) = latest.deduplication
            && self.queue.gate_counts().keys > keep
        {
            let lowered = Deduplication { max_keys: keep, ..deduplication };
            self.append_features(Features { deduplication: Some(lowered), ..latest }, out);
            self.append_features(latest, out);
        }
    }

    /// If the batch is full, the features are compared again before the next publish.
    fn append_features(&mut self, wanted: Features, out: &mut BatchBuilder) {
        match Encoder::for_group(out.effective()).encode_operation(&Operation::SetFeatures(wanted), out) {
            Ok(_) => self.appended_features = Some(wanted),
            Err(_) => self.configure_at = 0,
        }
    }

    /// Appends a publish with the command that its prefix, its headers and the machine version call for.
    #[inline]
    pub(super) fn append_publish(
        &self,
        origin: Origin,
        message: &QueuedMessage,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) -> Result<u16, EncodeError> {
        let encoder = Encoder::for_group(out.effective());
        let QueuedMessage { head, body, attributes } = message;
        if self.declared.options.schedule_ids
            && out.effective() >= MV6
            && let Some(operation) = self.scheduled(origin, message, cx)
        {
            return encoder.encode_operation(&operation, out);
        }

        // From another queue's outbox.
        let (stamp, head) = Stamp::split(head);
        if let Some(stamp) = stamp.filter(|_| out.effective() >= MV5) {
            let handling = Directives::of(head).and_then(|directives| self.handling(&directives, cx));
            return encoder.encode_stamped(origin, stamp, attributes, handling.as_ref(), [head, &body[..]], out);
        }

        // From a restore, an import or a move, which brings its own due time.
        if let Some((Mark { due_at_ms, put }, head)) = Mark::split(head) {
            let Some(put) = put.filter(|_| out.effective() >= MV5) else {
                return legacy_put::append(origin, message, head, || self.put_handling(head, due_at_ms, cx), out);
            };
            let handling = self.put_handling(head, due_at_ms, cx);
            return encoder.encode_put(origin, attributes, (&handling, put), head, body, out);
        }

        // From a client.
        if out.effective() >= MV4
            && let Some(directives) = &Directives::of(head)
            && let Some(handling) = self.handling(directives, cx)
        {
            return encoder.encode_handled(origin, attributes, &handling, head, body, out);
        }
        encoder.encode_publish(origin, attributes, head, body, out)
    }

    fn put_handling(&self, head: &[u8], due_at_ms: u64, cx: &GroupCx<'_>) -> Handling {
        let asked = Directives::of(head).and_then(|directives| self.handling(&directives, cx)).unwrap_or_default();
        Handling { not_before_ms: Some(due_at_ms).filter(|at| *at > 0), ..asked }
    }

    /// What a message's headers ask of this queue; `None` for a plain publish.
    pub(super) fn handling(&self, directives: &Directives<'_>, cx: &GroupCx<'_>) -> Option<Handling> {
        let delay_ms = match self.declared.hold {
            None => directives.queue_delay_ms(warren_env::time::wall_ms),
            Some(Hold::Delay) => directives.exchange_delay_ms(),
            Some(Hold::Deduplication) => None,
        };
        // The round's time may be from before the message was sent, the clock rounds down, and it may be behind
        // the next leader's. Each would make the message early.
        let now_ms = || local_ms().saturating_add_signed(cx.offset_ms).max(cx.now_ms) + 1 + max_lag_ms();

        let key = self.latest_features().deduplication.and_then(|_| directives.key());
        let handling = Handling {
            not_before_ms: delay_ms.map(|delay_ms| now_ms() + delay_ms),
            key,
            key_ttl_ms: key.filter(|_| self.kind() == QueueKind::Quorum).and_then(|_| directives.key_ttl_ms()),
            group: self.declared.has_groups.then(|| directives.group()).flatten(),
        };
        (handling != Handling::default() && !Defect::IgnoreHandling.is_injected()).then_some(handling)
    }
}

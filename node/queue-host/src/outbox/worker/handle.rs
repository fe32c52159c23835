//! The handle through which a queue starts, wakes and stops its outbox worker.

use std::sync::Arc;

use tokio::sync::watch;
use warren_proto::ids::GroupId;
use warren_queues::outbox::{Epoch, Outbox, SourceName};

use super::{Context, Worker};
use crate::dead_letter::DeadLetters;
use crate::outbox::source::{Call, Source};
use crate::queue::group::GateTotals;
use crate::queue_rpc::registry::Sessions;

/// What a worker is started with.
pub(crate) struct WorkerSpec {
    pub node: Arc<DeadLetters>,
    pub totals: Arc<GateTotals>,
    pub source: Arc<dyn Source>,
    pub group: GroupId,
    /// The queue's name, or `None` to look it up in the metadata. A deleted queue must supply it.
    pub name: Option<SourceName>,
    /// Whether the outbox outlasts this process. Only then can a message be sent twice, and so needs a stamp by which
    /// the target queue recognises the duplicate.
    pub is_replicated: bool,
}

/// Starts and wakes the worker of one outbox. Dropping it ends the worker.
#[derive(Default)]
pub(crate) struct WorkerHandle {
    wakes: Option<watch::Sender<()>>,
    /// The epoch in the stamps of envelopes. Successive workers of this handle reuse it, because every target has to
    /// store a receipt for each epoch.
    epoch: Option<Epoch>,
    /// The total number of letters ever added to the outbox, as of the last wake.
    posted: u64,
}

impl WorkerHandle {
    /// Starts a worker if the outbox needs one, or wakes it for new letters. `waiting` counts those that the queue has
    /// yet to put into the outbox.
    #[inline]
    pub fn ensure(&mut self, outbox: &Outbox, waiting: u64, spec: impl FnOnce() -> WorkerSpec) {
        if is_idle(outbox, waiting) {
            return;
        }

        let posted = outbox.next_id() + waiting;
        if self.wakes.is_none() || self.has_failed() {
            self.start(spec());
        } else if posted != self.posted {
            self.wake();
        }
        self.posted = posted;
    }

    /// Has a running worker look at the outbox again.
    pub fn wake(&self) {
        if let Some(wakes) = &self.wakes {
            wakes.send_replace(());
        }
    }

    /// Ends the worker, which drops all that it has fetched.
    pub fn stop(&mut self) {
        self.wakes = None;
    }

    /// Accepts a worker's offer to end, unless there is work again.
    pub fn stop_if_idle(&mut self, call: &Call, outbox: &Outbox, waiting: u64) {
        if call.query.is_idle && is_idle(outbox, waiting) {
            self.stop();
        }
    }

    /// Whether the worker has ended without being told to.
    pub fn has_failed(&self) -> bool {
        self.wakes.as_ref().is_some_and(watch::Sender::is_closed)
    }

    /// The epoch for new envelopes, which is drawn on first use.
    pub fn epoch(&mut self) -> Epoch {
        *self.epoch.get_or_insert_with(|| Epoch(warren_env::random::id()))
    }

    fn start(&mut self, spec: WorkerSpec) {
        let (wakes, woken) = watch::channel(());
        self.wakes = Some(wakes);
        let epoch = self.epoch();
        spec.node.runtime.clone().spawn(run(spec, epoch, woken));
    }
}

/// Whether the outbox needs no worker. It needs one while it retains letters for a lease, because the worker ends the
/// lease if its holder abandons it.
fn is_idle(outbox: &Outbox, waiting: u64) -> bool {
    waiting == 0 && outbox.is_empty() && outbox.retained().is_empty()
}

async fn run(spec: WorkerSpec, epoch: Epoch, wakes: watch::Receiver<()>) {
    let WorkerSpec { node, totals, source, group, name, is_replicated } = spec;
    let Some(router) = node.booted().await else { return };

    let record = router.metadata().queue_of_group(group);
    let recorded = record.map(|record| SourceName { vhost: record.vhost.to_string(), queue: record.name.to_string() });
    // Without a name, the queue was just deleted. It starts another worker once the deletion has told it its name.
    let Some(name) = name.or(recorded) else { return };

    let (sender, events) = Sessions::channel(router.entry_reader());
    let cx = Context { node, router, totals, source, group, name, is_replicated };
    Worker::new(cx, epoch, sender).run(wakes, events).await;
}

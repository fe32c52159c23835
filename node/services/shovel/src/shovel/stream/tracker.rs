//! Shares a shovel's [`Cursor`] between its pumps, and saves the position in the metadata.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use warren_broker::feature_flags::Release;
use warren_broker::metadata::now_ms;
use warren_metastore::records::ShovelPosition;
use warren_proto::ids::Reference;
use warren_proto::message::Message;

use super::OFFSET;
use super::cursor::{Cursor, MAX_UNSAVED, Mark, Verdict};
use crate::end::Delivery;
use crate::error::Result;
use crate::job::{Kind, hash};
use crate::shovel::Shovel;
use crate::shovel::definition::DeleteAfter;
use crate::worker::Worker;

/// The delay before a changed position is saved. The save comes sooner if many messages are unsaved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shovel waits for a save when it first starts, and when it stops.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Tracker {
    cursor: Mutex<Cursor>,
    /// The identity of the stream that is being read, or 0. It seeds the checksums.
    identity: AtomicU64,
    /// Held during a save. Two at once would be based on the same revision, and the later one would have no effect.
    saving: tokio::sync::Mutex<()>,
    changed: Notify,
    /// Cuts the wait for the next save short.
    urgent: Notify,
    saved: Notify,
}

impl Tracker {
    /// `created` is the revision that created the shovel. The node has to be up to date, as it is after a claim.
    pub fn load(worker: &Worker, shovel: &Shovel, created: Reference) -> Self {
        let source = &shovel.source;
        let offset = shovel.consumer_arguments.get(OFFSET);
        let offset =
            offset.and_then(|value| value.as_str().map(str::to_owned).or(value.as_int().map(|n| n.to_string())));
        let source_at = |revision: u64| {
            let names = source.terminus.fields().into_iter().flat_map(|(key, name)| [key, name.as_str()]);
            names.chain(offset.as_deref()).fold(revision, |seed, part| hash(seed, part.as_bytes()))
        };

        // A position from a backup belongs to this shovel if its original had the same source.
        let mut position = stored(worker);
        if let Some(position) = &mut position
            && position.restored.map(source_at) == Some(position.source)
        {
            position.source = source_at(created.0);
            position.restored = position.offset.map(|_| created.0);
        }

        let mut blank = ShovelPosition::default();
        blank.source = source_at(created.0);
        blank.addresses = source.uris.iter().map(|uri| source.protocol.address(uri)).collect();
        blank.delete_after = match shovel.delete_after {
            DeleteAfter::Never => None,
            DeleteAfter::Count(count) => Some(count),
            DeleteAfter::QueueLength => Some(u64::MAX),
        };

        Tracker {
            cursor: Mutex::new(Cursor::new(blank, position)),
            identity: AtomicU64::new(0),
            saving: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            urgent: Notify::new(),
            saved: Notify::new(),
        }
    }

    pub(super) fn cursor(&self) -> MutexGuard<'_, Cursor> {
        self.cursor.lock()
    }

    /// Changes the cursor, and has the result saved soon.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Cursor) -> T) -> T {
        let mut cursor = self.cursor();
        let had_anchor = cursor.anchor().is_some();
        let result = change(&mut cursor);

        // Save at half of the limit, so that publishing goes on during the write.
        if cursor.anchor().is_some() != had_anchor || cursor.unsaved() >= MAX_UNSAVED / 2 {
            self.urgent.notify_one();
        }
        self.changed.notify_one();
        result
    }

    pub(super) fn set_identity(&self, identity: u64) {
        self.identity.store(identity, Ordering::Relaxed);
        self.cursor().set_identity(identity);
    }

    /// `None` for a message without an offset.
    pub(super) fn mark_of(&self, message: &Message) -> Option<Mark> {
        let offset = message.header(OFFSET)?.as_int()?.try_into().ok()?;
        Some(Mark { offset, checksum: hash(self.identity.load(Ordering::Relaxed), message.body()) })
    }

    /// Whether the source is known to be a stream.
    pub fn is_stream(&self) -> bool {
        self.cursor().is_certain()
    }

    pub fn deliver(&self, delivery: &Delivery) -> Result<Verdict> {
        let mark = self.mark_of(&delivery.message);
        self.update(|cursor| {
            if let Some(mark) = mark {
                cursor.recognise_restored(mark, |identity| hash(identity, delivery.message.body()));
            }
            cursor.deliver(delivery.tag, mark, now_ms)
        })
    }

    pub fn confirm(&self, tags: impl Iterator<Item = u64>) {
        self.update(|cursor| tags.for_each(|tag| cursor.confirm(tag)));
    }

    /// Whether this delivery may be published. If not, ask again after [`Self::await_save`].
    pub fn admits(&self, tag: u64) -> bool {
        self.cursor().admits(tag)
    }

    /// Waits until the position is next saved. Cancel safe.
    pub async fn await_save(&self) {
        self.saved.notified().await;
    }

    /// Saves the position whenever it has changed. Costs nothing while it does not.
    pub async fn keep_saved(&self, worker: &Worker) -> ! {
        loop {
            match self.save(worker).await {
                Save::Done => self.changed.notified().await,
                Save::Failed => sleep(RETRY_DELAY).await,
            }
            let _ = timeout(SAVE_INTERVAL, self.urgent.notified()).await;
        }
    }

    /// Saves the position now, or gives up after a while.
    pub async fn flush(&self, worker: &Worker) {
        let save = async {
            while self.save(worker).await == Save::Failed {
                sleep(RETRY_DELAY).await;
            }
        };
        if timeout(SAVE_TIMEOUT, save).await.is_err() {
            tracing::warn!(worker = %worker.key, "timed out saving the stream position");
        }
    }

    async fn save(&self, worker: &Worker) -> Save {
        let _saving = self.saving.lock().await;
        let (mut position, moved) = {
            let cursor = self.cursor();
            (cursor.position().cloned(), cursor.moved())
        };
        if let Some(position) = position.as_mut().filter(|_| !worker.broker.feature_flags().has(Release::V0_11)) {
            position.identity = 0;
        }

        if stored(worker) != position {
            let metadata = worker.broker.metadata();
            let write = ShovelPosition::replace(&metadata.tree(), vhost(worker), &worker.key.name, position.as_ref());
            if let Err(error) = metadata.write(write).await {
                tracing::debug!(worker = %worker.key, %error, "failed to save the stream position");
            }
            // Check the result: this write has no effect if an earlier, abandoned write was applied meanwhile.
            if stored(worker) != position {
                return Save::Failed;
            }
        }

        self.cursor().note_saved(moved);
        self.saved.notify_one();
        Save::Done
    }
}

#[derive(PartialEq)]
enum Save {
    Done,
    Failed,
}

fn vhost(worker: &Worker) -> Option<&str> {
    (worker.key.kind != Kind::Static).then_some(&worker.key.vhost)
}

fn stored(worker: &Worker) -> Option<ShovelPosition> {
    ShovelPosition::get(&worker.broker.metadata().tree(), vhost(worker), &worker.key.name).ok().flatten()
}

//! Fills a replica's holes from the other replicas, in constant memory.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use warren_cluster::alarms::reserve;
use warren_proto::ids::GroupId;
use warren_proto::peer::StreamCursor;
use warren_raft::runtime::{Host, HostError};
use warren_stream_store::{READ_BYTES, Repair, Scrubbed};

use super::{Replica, Streams};
use crate::queue::machine::GroupMachine;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Interval between tries to compare a recovered replica with its leader.
const LEADER_POLL: Duration = Duration::from_secs(1);

impl Streams {
    /// Records the segments that a replica lacks at boot, to be logged once the stream's name is known. The repair may
    /// have finished by then.
    pub(crate) fn note_incomplete(&self, replica: &Replica) {
        let segments = replica.store.marked();
        if !segments.is_empty() {
            self.incomplete_at_boot.lock().insert(replica.group, segments);
        }
    }

    /// Logs the replicas that lacked segments at boot. The metadata has to be current.
    pub fn report_incomplete(self: &Arc<Self>, host: &Host<GroupMachine>) {
        let incomplete = std::mem::take(&mut *self.incomplete_at_boot.lock());
        for (group, segments) in incomplete {
            let streams = Arc::clone(self);
            let host = host.clone();
            self.runtime.spawn(async move {
                // Wait until the member has caught up. Its snapshot also names segments that retention has since
                // deleted, and only the later log entries tell which.
                while let Err(HostError::NoLeader | HostError::Busy) = host.read_index(group).await {
                    tokio::time::sleep(LEADER_POLL).await;
                }
                streams.report_missing(group, &segments);
            });
        }
    }

    fn report_missing(&self, group: GroupId, lacked: &[u64]) {
        let Some(replica) = self.replica(group) else { return };
        let segments = lacked.iter().filter(|first| replica.store.retains(**first)).count();
        if segments > 0
            && let Some(record) = self.metadata.queue_of_group(group)
        {
            let stream = &*record.name;
            let vhost = &*record.vhost;
            tracing::warn!(
                stream,
                vhost,
                segments,
                "stream segments are missing or incomplete; only another replica can supply them"
            );
        }
    }

    /// Verifies one read's worth of a replica's chunks, and starts the repair of what is damaged. `None` at the end.
    #[warren_env::boxed]
    pub async fn scrub(self: &Arc<Self>, replica: &Arc<Replica>, cursor: StreamCursor) -> io::Result<Option<Scrubbed>> {
        let scrubbed = replica.run(move |store| store.scrub(&cursor)).await;
        self.repair(replica);
        scrubbed
    }

    /// Starts repairing the replica's marked segments, unless a repair is under way.
    pub(crate) fn repair(self: &Arc<Self>, replica: &Arc<Replica>) {
        if replica.store.marked().is_empty() || replica.repairing.swap(true, SeqCst) {
            return;
        }
        let streams = Arc::clone(self);
        let replica = Arc::clone(replica);
        self.runtime.spawn(async move {
            streams.repair_all(&replica).await;
            replica.lacks_room.store(false, Relaxed);
            replica.repairing.store(false, SeqCst);
            // Check again, because a segment that was marked while `repairing` was still set started no repair.
            streams.repair(&replica);
        });
    }

    /// Retries until no segment is marked. Failures are logged only once the backoff has reached its maximum.
    async fn repair_all(&self, replica: &Arc<Replica>) {
        let group = replica.group;
        let mut backoff = MIN_BACKOFF;
        tracing::info!(%group, bytes = replica.store.status().missing_bytes, "stream replica is catching up");
        loop {
            // Repair the newest segments first, because retention may delete the oldest meanwhile.
            for segment in replica.store.marked().into_iter().rev() {
                if let Err(error) = self.repair_segment(replica, segment).await
                    && backoff == MAX_BACKOFF
                {
                    let stream = self.metadata.queue_of_group(group).map(|queue| queue.name.to_string());
                    tracing::error!(stream, %group, segment, %error, "failed to repair stream segment, will retry");
                }
            }

            if replica.store.marked().is_empty() {
                return tracing::info!(%group, "stream replica caught up");
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn repair_segment(&self, replica: &Arc<Replica>, segment: u64) -> io::Result<()> {
        loop {
            let _permit = self.repairs.acquire().await;
            let cursor = match replica.run(move |store| store.verify(segment)).await? {
                Repair::Done => return Ok(()),
                Repair::Progressed => continue,
                Repair::Missing(cursor) => cursor,
            };

            // Check the free space before copying. The disk alarm would not stop this repair, but would block
            // publishers in the whole cluster.
            let directory = self.directory.clone();
            let limit = self.disk_limit.get().map_or(0, |limit| limit());
            let has_room = replica
                .run(move |_| Ok(directory.parent().is_none_or(|data| reserve::has_room_for_bulk(data, limit))))
                .await?;
            replica.lacks_room.store(!has_room, Relaxed);
            if !has_room {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "disk nearly full"));
            }

            let chunks =
                self.fetch(replica.group, cursor, READ_BYTES, false).await.map(|read| read.chunks).unwrap_or_default();
            self.copied_bytes.fetch_add(chunks.iter().map(|chunk| chunk.stored().len() as u64).sum(), Relaxed);
            if !replica.run(move |store| store.fill(segment, chunks)).await? {
                return Err(io::Error::other(format!("no reachable replica has offset {}", cursor.offset)));
            }
        }
    }
}

//! Moves corrupt, replaced and unknown replicas to the quarantine.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use warren_cluster::alarms::disk;
use warren_env::random;
use warren_env::time::Instant;
use warren_files::quarantine::files_in;
use warren_metastore::records::{self, Queue};
use warren_proto::ids::{GroupId, MemberUid};
use warren_raft::runtime::HostError;

use super::QueueSupervisor;
use crate::replicas::{MemberError, Safety};

/// A copy must leave this much disk space free, above the limit of the disk alarm.
const ROOM: u64 = 256 << 20;

/// Delay after an attempt that ran out of disk space.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_mins(10);

impl QueueSupervisor {
    /// The files in this node's quarantine, in order of their names, with their sizes in bytes.
    pub fn quarantined(&self) -> std::io::Result<Vec<(PathBuf, u64)>> {
        let mut files = Vec::new();
        for file in files_in(&self.quarantine.directory)?.into_iter().chain(files_in(&self.classic.quarantine_path())?)
        {
            files.push((file.path(), file.metadata()?.len));
        }
        files.sort();
        Ok(files)
    }

    /// Has the replicas repaired that lack message files. An old backlog may not be read for long, and its replica would
    /// count as a copy until then. The metadata has to be current.
    pub fn report_incomplete(&self) {
        let store = &self.quarantine.store;
        for record in store.incomplete_groups().into_iter().filter_map(|group| self.metadata.queue_of_group(group)) {
            let queue = &*record.name;
            let vhost = &*record.vhost;
            let replicas = record.members.len();
            tracing::error!(queue, vhost, replicas, "replica lacks messages: a file is missing or too short");

            // Report the replica as incomplete only if there are others. A sole replica keeps running, so that
            // consumers get the messages before the gap.
            if replicas > 1 {
                store.report_incomplete(record.group);
            }
        }
    }

    /// Quarantines the members that were replaced while this node was away, and starts their successors.
    pub(super) async fn set_foreign_aside(&self) {
        let foreign = std::mem::take(&mut *self.quarantine.foreign.lock());
        for group in foreign {
            if !self.set_aside(group, "replica was replaced").await {
                self.quarantine.note_foreign(group);
            } else if let Some(queue) = self.metadata.queue_of_group(group) {
                self.replicas.start_here(&queue).await;
            }
        }
    }

    /// Stops the local groups that belong to no queue, unless they are draining an outbox. Those that stay unknown
    /// become due for quarantine, but only if `settled`: a pending change may be their deletion.
    pub(super) async fn quarantine_unknown(&self, settled: bool) {
        let mut local = self.queues.groups();
        let corrupted = self.quarantine.corrupted();
        for group in corrupted.iter().filter(|group| self.queues.has_group(**group)) {
            // Try again to close a corrupt replica that still runs because its shard was too busy at the first attempt.
            let _ = self.queues.close_group(*group);
        }

        local.extend(&corrupted);
        local.extend(self.quarantine.unknown.lock().keys());
        local.sort_unstable();
        local.dedup();
        let is_here = |queue: &Queue| queue.members.iter().any(|member| member.node == self.me);
        let is_unknown = |group: &GroupId| match self.metadata.queue_of_group(*group) {
            Some(queue) => corrupted.contains(group) && !is_here(&queue),
            None => true,
        };
        local.retain(is_unknown);

        let mut unknown = Vec::new();
        for group in local {
            if !self.hosts.resume_drain(group).await {
                unknown.push(group);
            }
        }

        let mut due = self.quarantine.unknown_for_long(&unknown);
        for group in unknown {
            if !self.queues.has_group(group) {
                continue;
            }

            // After a restart, the queue's deletion may be among the pending changes, or in the part of the replica's
            // log that is not applied yet. The replica then has to keep running to drain its outbox.
            let is_overdue = settled && due.contains(&group);
            if is_overdue || !self.hosts.may_owe_messages(group).await {
                tracing::warn!(%group, "stopping replica that belongs to no queue");
                let _ = self.queues.close_group(group);
            }

            // The replica stops in the background, so its data is left to the next round.
            due.retain(|other| *other != group);
        }

        if settled {
            *self.quarantine.due.lock() = due;
        }
    }

    /// Deletes expired quarantine files, and quarantines the groups that are due. It returns once their data is copied.
    pub(super) async fn set_unknown_aside(&self) {
        if let Err(error) = self.quarantine.expire() {
            tracing::warn!(%error, "failed to delete expired quarantine files");
        }
        let due = std::mem::take(&mut *self.quarantine.due.lock());
        for group in due.into_iter().filter(|group| self.metadata.queue_of_group(*group).is_none()) {
            if self.set_aside(group, "unknown queue").await {
                self.quarantine.unknown.lock().remove(&group);
            }
        }
    }

    /// Moves a closed group's data to the quarantine. Returns false if it has to be tried again.
    async fn set_aside(&self, group: GroupId, why: &'static str) -> bool {
        if self.quarantine.full.lock().is_some_and(|since| since.elapsed() < DISK_FULL_RETRY_INTERVAL) {
            return false;
        }

        let store = Arc::clone(&self.quarantine.store);
        let directory = self.quarantine.directory.clone();
        let least = self.alarms.stats().disk_limit.saturating_add(ROOM);
        let has_room = move || disk::free(&[store.path().to_owned()]).is_ok_and(|free| free >= least);
        if !has_room() {
            tracing::warn!(%group, "not enough disk space to quarantine replica data; left in place");
            *self.quarantine.full.lock() = Some(Instant::now());
            return false;
        }

        let store = Arc::clone(&self.quarantine.store);
        let written = warren_env::blocking::spawn(move || store.set_aside(group, &directory, &has_room)).await;
        let set = match written {
            Ok(Ok(set)) => set,
            Ok(Err(error)) => {
                tracing::error!(%group, %error, "failed to quarantine replica data; left in place");
                *self.quarantine.full.lock() = Some(Instant::now());
                return false;
            }
            Err(error) => {
                tracing::error!(%group, %error, "failed to quarantine replica data; left in place");
                return false;
            }
        };

        if set.rows == 0 && set.unreadable == 0 {
            // The replica's data was deleted meanwhile, so remove the empty quarantine file.
            let _ = warren_files::remove_file(&set.file);
        } else {
            let file = set.file.display();
            let rows = set.rows;
            let unreadable = set.unreadable;
            tracing::warn!(%group, why, %file, rows, unreadable, "replica data quarantined");
        }
        if let Err(error) = self.hosts.streams.set_aside(group, &self.quarantine.directory) {
            tracing::error!(%group, %error, "failed to quarantine stream segments; left in place");
            return false;
        }

        // The original is removed only now that everything has been copied.
        match self.queues.remove_group(group).await {
            Ok(()) | Err(HostError::NoSuchGroup) => {}
            Err(error) => {
                tracing::warn!(%group, %error, "failed to remove replica data after quarantining it");
                return false;
            }
        }
        self.quarantine.corrupted.lock().remove(&group);
        true
    }

    /// Replaces this node's corrupt member in the queue's record, and quarantines its data. The caller adds the new
    /// member to the group.
    pub(super) async fn replace_corrupted(&self, queue: &Queue, own: &records::Member) -> Result<(), MemberError> {
        let target = self.metadata.queue_target(&queue.vhost, &queue.name).ok_or(MemberError::NotFound)?;
        // A leader elsewhere proves that the group works without this member. Otherwise its data may be the last copy.
        if self.replicas.queue_leader(&target).await.is_none_or(|leader| leader == self.me) {
            return Err(MemberError::Timeout);
        }
        self.replicas.await_history(&target, self.me, Safety::KeepMajority).await?;

        let local = self.quarantine.store.member(queue.group);
        if local.is_none_or(|local| local == own.uid) {
            let new = records::Member { uid: MemberUid(random::id()), joined: true, ..*own };
            self.replicas
                .write_members(&target, |members| {
                    members.iter_mut().filter(|m| m.uid == own.uid).for_each(|member| *member = new);
                })
                .await?;
        }

        match self.set_aside(queue.group, "corrupt").await {
            true => Ok(()),
            false => Err(MemberError::Metadata("failed to quarantine the old data".into())),
        }
    }
}

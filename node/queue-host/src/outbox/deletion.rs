//! Keeps the members of a deleted queue until its outbox has drained.
//!
//! The queue's metadata record is deleted at once, which frees its name. The leader then *closes* the queue with a log
//! command that drops all its messages, so no new dead letters can arise. Until a follower has applied that command,
//! its outbox may look empty merely because it lags, and the leader still needs the follower for a majority. Each node
//! therefore keeps its member until that member is closed and its outbox is empty.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_metastore::records::Queue;
use warren_proto::ids::{GroupId, Reference};
use warren_queues::outbox::SourceName;

use crate::queue::group::{OutboxRequest, QuorumMachine};
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::{GroupMachine, MemberRequest};

/// A deleted queue's worker gives up once no target has taken anything for this long. The timeouts in this file exclude
/// time in which a node was paused, since a pause must not lose messages.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the member is kept beyond [`DRAIN_TIMEOUT`], so that the worker can count the letters that it gives up.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);
/// How long a member with an empty outbox waits for a leader to close the queue.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member stays when all is done, so that the others learn of the last commit.
const LINGER: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(250);

/// The state of a deleted queue's member. Any change counts as progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DrainProgress {
    /// The number of letters that are still in the outbox.
    pub messages: u64,
    /// No more letters can come.
    pub is_closed: bool,
    /// The member's last applied command. It advances as envelopes are settled, so it shows progress even while every
    /// letter still waits for another target.
    pub applied: Reference,
}

impl DrainProgress {
    /// How long the member stays if nothing changes.
    fn timeout(self) -> Duration {
        match self.messages {
            0 if self.is_closed => LINGER,
            0 => CLOSE_TIMEOUT,
            1.. => DRAIN_TIMEOUT + DRAIN_MARGIN,
        }
    }
}

/// The deleted queues that still have a member on this node.
#[derive(Default)]
pub(crate) struct Deletions {
    draining: Mutex<BTreeSet<GroupId>>,
    /// Lets one member be removed at a time. Thousands may finish together, and the Raft host's mailboxes are bounded.
    removing: tokio::sync::Mutex<()>,
}

impl QueueHosts {
    /// Removes this node's member of a deleted queue: at once, or in the background if its outbox may still have
    /// messages to pass on.
    #[warren_env::boxed]
    pub async fn retire_member(self: &Arc<Self>, queue: &Queue) {
        self.save_placements();
        if self.metadata.vhost(&queue.vhost).is_some() && self.may_owe_messages(queue.group).await {
            self.start_drain(queue.group, SourceName { vhost: queue.vhost.to_string(), queue: queue.name.to_string() });
        } else {
            self.record_outflow(queue.group).await;
            self.remove_member(queue.group).await;
        }
    }

    /// Resumes draining the outbox of a deleted queue's member, if a restart interrupted that. Returns whether the
    /// member is draining.
    #[warren_env::boxed]
    pub async fn resume_drain(self: &Arc<Self>, group: GroupId) -> bool {
        if let Some(name) = self.inspect_member(group, |member| member.state().closed().cloned()).await {
            self.start_drain(group, name);
        }
        self.deletions().draining.lock().contains(&group)
    }

    /// Whether this node has a member of the group, and its queue passes messages on.
    #[warren_env::boxed]
    pub async fn may_owe_messages(&self, group: GroupId) -> bool {
        self.inspect_member(group, QuorumMachine::drain_progress).await.is_some()
    }

    fn deletions(&self) -> &Deletions {
        &self.groups.dead_letters.deletions
    }

    fn start_drain(self: &Arc<Self>, group: GroupId, name: SourceName) {
        if !self.deletions().draining.lock().insert(group) {
            return;
        }

        let hosts = Arc::clone(self);
        tokio::spawn(async move {
            hosts.await_drain(group, &name).await;

            // If the node is stopping, keep the member. The next start resumes the drain.
            let _turn = hosts.deletions().removing.lock().await;
            if !hosts.groups.dead_letters.is_stopping() {
                hosts.record_outflow(group).await;
                hosts.remove_member(group).await;
                hosts.deletions().draining.lock().remove(&group);
            }
        });
    }

    /// Waits until the member has made no progress for as long as its state allows.
    async fn await_drain(&self, group: GroupId, name: &SourceName) {
        let mut progress = DrainProgress { messages: 0, is_closed: false, applied: Reference::default() };
        let mut changed_at = Instant::now();

        // Stop if the virtual host is deleted. Its target queues are deleted with it, and a new virtual host of the
        // same name must not get these messages.
        while !self.queue_transport.has_timed_out(changed_at.elapsed(), progress.timeout())
            && self.metadata.vhost(&name.vhost).is_some()
        {
            // Send the request on every poll, because the Raft host's mailbox may have been full, or this member may
            // have become the leader since.
            let _ = self.quorum.send(group, MemberRequest::Outbox(Box::new(OutboxRequest::Delete(name.clone()))));
            tokio::time::sleep(POLL).await;

            let latest = self.inspect_member(group, QuorumMachine::drain_progress).await;
            if let Some(latest) = latest.filter(|latest| *latest != progress) {
                progress = latest;
                changed_at = Instant::now();
            }
        }

        if progress.messages > 0 {
            let messages = progress.messages;
            tracing::warn!(queue = %name.queue, vhost = %name.vhost, messages, "removing replica with undrained outbox");
        }
    }

    async fn inspect_member<R: Send + 'static>(
        &self,
        group: GroupId,
        read: fn(&QuorumMachine) -> Option<R>,
    ) -> Option<R> {
        let read = move |machine: &GroupMachine| match machine {
            // A standby's copy has no worker to wait for.
            GroupMachine::Quorum(member) if !member.is_passive() => read(member),
            GroupMachine::Quorum(_) | GroupMachine::Stream(_) => None,
        };
        self.quorum.inspect(&[group], read).await.pop()?.1
    }
}

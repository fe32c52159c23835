//! Logs each queue that is deleted with messages, whatever deleted it.
//!
//! Only the queue's nodes know how many messages it had, and only the node that proposed the command knows which user
//! deleted it. So proposers remember their latest deletions, and a node that drops messages asks them. Empty queues
//! cause no traffic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_metastore::records::Queue;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::transport::Transport;

use super::INTERNAL_USER;
use crate::metadata::Metadata;
use crate::peer_calls::{Method, PeerCalls};

const DELETERS: Method<BTreeSet<u64>, Vec<(u64, String)>> = Method::json("queues/deleters");
/// The most deletions that a node remembers as their proposer, and the most that wait for their user to be identified.
/// It is enough for a large virtual host.
const MAX_DELETIONS: usize = 1 << 15;
/// The proposer may apply the command later than this node, so it is asked after each of these delays.
const DELAYS_MS: [u64; 3] = [0, 100, 1000];
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue that was deleted with messages. Dropping this value writes the log line, so the line appears even if the
/// node stops before the user is identified.
#[derive(Debug)]
struct Deletion {
    group: GroupId,
    vhost: Arc<str>,
    queue: Arc<str>,
    messages: u64,
    /// The cause to log if the broker itself deleted the queue.
    lifetime: &'static str,
    user: Option<String>,
}

impl Drop for Deletion {
    fn drop(&mut self) {
        let queue = &*self.queue;
        let vhost = &*self.vhost;
        let user = self.user.as_deref().unwrap_or("unknown");
        let cause = (user == INTERNAL_USER).then_some(self.lifetime);
        tracing::warn!(queue, vhost, messages = self.messages, user, cause, "queue deleted with messages");
    }
}

/// What this node knows of recent deletions.
#[derive(Debug, Default)]
pub struct Deletions {
    proposed: Mutex<VecDeque<(GroupId, Arc<str>)>>,
    unattributed: Mutex<Vec<Deletion>>,
    reported: Notify,
}

impl Deletions {
    /// Notes who deleted a queue through this node.
    pub fn attribute(&self, group: GroupId, user: Arc<str>) {
        let mut proposed = self.proposed.lock();
        if proposed.len() == MAX_DELETIONS {
            proposed.pop_front();
        }
        proposed.push_back((group, user));
    }

    /// Reports that this node has dropped its copy of a deleted queue, which held `messages`. Never waits.
    pub fn report(&self, queue: &Queue, messages: u64) {
        if messages == 0 {
            return;
        }

        let lifetime = match queue.exclusive_owner {
            Some(_) => "exclusive",
            None if queue.auto_delete => "auto-delete",
            None => "expired",
        };
        let group = queue.group;
        let vhost = Arc::clone(&queue.vhost);
        let queue = Arc::clone(&queue.name);
        let user = self.proposed.lock().iter().rfind(|(own, _)| *own == group).map(|(_, user)| user.to_string());
        let deletion = Deletion { group, vhost, queue, messages, lifetime, user };

        // Unless it is queued here, the deletion is dropped and thereby logged at once.
        let mut unattributed = self.unattributed.lock();
        if deletion.user.is_none() && unattributed.len() < MAX_DELETIONS {
            unattributed.push(deletion);
            self.reported.notify_one();
        }
    }

    /// Tells other nodes who deleted their queues.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        DELETERS.serve(calls, self, |deletions, groups| async move { Ok(deletions.users_of(&groups)) });
    }

    fn users_of(&self, groups: &BTreeSet<u64>) -> Vec<(u64, String)> {
        let proposed = self.proposed.lock();
        let asked = proposed.iter().filter(|(group, _)| groups.contains(&group.0));
        asked.map(|(group, user)| (group.0, user.to_string())).collect()
    }

    /// Finds the users of the deletions that other nodes proposed. Runs for as long as the node.
    #[warren_env::boxed]
    pub async fn run(me: NodeId, metadata: Metadata, transport: Transport) {
        let deletions = &metadata.events().deletions;
        loop {
            deletions.reported.notified().await;
            let reported = std::mem::take(&mut *deletions.unattributed.lock());
            let mut open: BTreeMap<u64, Deletion> = reported.into_iter().map(|one| (one.group.0, one)).collect();
            for delay_ms in DELAYS_MS {
                if open.is_empty() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;

                let groups = open.keys().copied().collect();
                let peers: Vec<NodeId> = metadata.nodes().iter().map(|node| node.id).filter(|id| *id != me).collect();
                let replies = DELETERS.ask_all(&transport, &peers, &groups, REPLY_TIMEOUT).await;

                for (group, user) in replies.into_iter().flatten() {
                    if let Some(deletion) = &mut open.remove(&group) {
                        deletion.user = Some(user);
                    }
                }
            }
        }
    }
}

//! Tells a task on the queue's node when the queue becomes *unattended*: it has messages to deliver, and no consumer.
//!
//! A cutover's link waits for this. A consumer of its own would be woken too, but clients would notice that consumer: it
//! would count in declares, lock out an exclusive consumer, and delete an auto-delete queue when it leaves.

use std::sync::OnceLock;

use tokio::sync::watch;
use warren_proto::ids::GroupId;

use super::hosts::QueueHosts;
use super::machine::GroupMachine;

/// The queue's end, which holds whether the queue is unattended. It allocates nothing until the queue is watched.
#[derive(Default)]
pub(super) struct UnattendedSignal(OnceLock<watch::Sender<bool>>);

impl UnattendedSignal {
    pub fn watch(&self) -> UnattendedWatch {
        let sender = self.0.get_or_init(watch::Sender::default);
        // Reset the value, because it is not updated while nobody watches.
        sender.send_replace(false);
        UnattendedWatch(Some(sender.subscribe()))
    }

    /// Called after each change of the queue. `is_unattended` runs only while the queue is watched.
    pub fn update(&self, is_unattended: impl FnOnce() -> bool) {
        if let Some(sender) = self.0.get().filter(|sender| !sender.is_closed()) {
            let is_unattended = is_unattended();
            sender.send_if_modified(|value| !std::mem::replace(value, is_unattended) && is_unattended);
        }
    }
}

/// The waiting task's end. The default watches no queue.
#[derive(Default)]
pub struct UnattendedWatch(Option<watch::Receiver<bool>>);

impl UnattendedWatch {
    /// Whether a queue is being watched. A watch ends when its queue leaves this node, or gains or loses its Raft group.
    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Returns once the queue has become unattended since the previous call. A queue that stays unattended is reported
    /// only once. Never returns if the watch is not active, or ends meanwhile. Cancel safe.
    pub async fn wait(&mut self) {
        if let Some(receiver) = &mut self.0
            && receiver.changed().await.is_ok()
        {
            return;
        }
        self.0 = None;
        std::future::pending().await
    }
}

impl QueueHosts {
    /// Watches a classic or quorum queue. The watch is not active unless the queue runs here.
    pub async fn watch_unattended(&self, group: GroupId) -> UnattendedWatch {
        if let Some(watch) = self.classic.watch_unattended(group) {
            return watch;
        }
        let watch = |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(member) if machine.has_custody() => member.watch_unattended(),
            GroupMachine::Quorum(_) | GroupMachine::Stream(_) => UnattendedWatch::default(),
        };
        self.quorum.inspect(&[group], watch).await.pop().map(|(_, watch)| watch).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_woken(watch: &mut UnattendedWatch) -> bool {
        pin!(watch.wait()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn a_watch_wakes_once_each_time_its_queue_becomes_unattended() {
        let signal = UnattendedSignal::default();
        signal.update(|| unreachable!("nobody watches"));

        let mut watch = signal.watch();
        for (is_unattended, wakes) in [(false, false), (true, true), (true, false), (false, false), (true, true)] {
            signal.update(|| is_unattended);
            assert_eq!(is_woken(&mut watch), wakes);
        }

        drop(signal);
        assert!(!is_woken(&mut watch) && !watch.is_active());
    }
}

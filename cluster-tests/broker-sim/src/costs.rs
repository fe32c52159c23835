//! The cost table of `docs/reference/guarantees.md`. Every run with small segments checks its disks at rest. Reads and
//! catch-ups can be told from other traffic only in a story of their own.

pub mod fan_out;

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use warren_files::stats::READS;
use warren_metastore::records::QueueKind;
use warren_queue_features::Messages;

use crate::clients::Queue;
use crate::clients::receiver::{self, Receiver, Settlement};
use crate::clients::sender::{self, Sender};
use crate::faults::{Fault, Order};
use crate::ledger::{Ledger, Promises, Subscription};
use crate::node::{HOSTS, ip};
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};
pub use fan_out::fan_out;

/// The size of the story's segments, caches and log tails.
pub const SEGMENT_BYTES: usize = 32 << 10;
/// Large enough for heartbeats and headers not to matter.
const MESSAGE_BYTES: u64 = 16 << 10;
/// The replica that stays behind.
const FAR: usize = 2;
const AWAY: Duration = Duration::from_secs(8);

/// Names a node that keeps more than twice the live bytes, plus a fixed amount. To be asked until upkeep is done.
pub fn excess_on_disk(world: &World) -> Option<String> {
    // With the shipped sizes, the fixed amount is more than a run writes.
    let segment = world.plan.segment_bytes? as u64;
    let live: u64 = world.ledgers.borrow().iter().map(|ledger| ledger.live_bytes()).sum();

    world.nodes.iter().zip(HOSTS).find_map(|(node, host)| {
        let node = node.borrow();
        let log = node.log_usage();
        let mut classic = 0;
        node.inspect_classic_store(|file, _| classic += file.len() as u64);

        // A group takes its next snapshot when that frees up to two segments, and four times its state.
        let groups = node.broker()?.0.queues().groups().len() as u64;
        let fixed = (groups + 2) * 2 * segment + 4 * log.states;
        let entries = log.entries;
        (entries + classic > 2 * live + fixed).then(|| {
            format!("{host} keeps {entries} bytes of logs and {classic} of classic queues for {live} live bytes")
        })
    })
}

/// Two of every three messages of a backlog are consumed, by priority. A replica misses that, and a few publishes.
pub async fn sparse_backlog(world: &World) -> Attempt {
    const MISSED: u64 = 30;
    let classic =
        MeasuredQueue::declare(world, Queue::new("classic", QueueKind::Classic, 1).with("x-max-priority", 9_i64))
            .await?;
    classic.publish(60).await?;
    classic.consume(40).await?;

    let quorum = MeasuredQueue::declare(world, Queue::new("quorum", QueueKind::Quorum, 3)).await?;
    quorum.publish(270).await?;
    sleep(Duration::from_secs(1)).await;

    let usage = |node: usize| world.nodes[node].borrow().log_usage();
    let received_before = world.network.bytes_received(ip(FAR));
    let written_before = [1, FAR].map(|node| usage(node).written);
    world.order.set(Some(Order { fault: Fault::Kill, node: FAR, lasts_ms: AWAY.as_millis() as u64 }));
    let caught_up = sleep(2 * AWAY);
    quorum.publish(MISSED).await?;
    quorum.consume(200).await?;
    caught_up.await;

    let applied = |node: usize| {
        let (broker, _) = world.nodes[node].borrow().broker()?;
        let group = broker.metadata().queue("/", "quorum")?.group;
        broker.queues().status(group).map(|status| status.applied)
    };
    if applied(FAR) < applied(0) {
        return Err("the replica has not caught up".into());
    }

    assert!(usage(0).state_blocks > 0, "the leader's snapshot has no blocks, so the story does not test them");
    let allowed = MISSED * MESSAGE_BYTES * 3 / 2 + usage(0).states;
    let written_anyway = usage(1).written - written_before[0];
    check("a catch-up received", world.network.bytes_received(ip(FAR)) - received_before, allowed);
    check("a catch-up wrote", usage(FAR).written - written_before[1], written_anyway + allowed);
    Ok(())
}

fn check(what: &str, bytes: u64, allowed: u64) {
    note!("{what} {bytes} of {allowed} bytes");
    if bytes > allowed {
        violation!("{what} {bytes} bytes, and only {allowed} are allowed");
    }
}

struct MeasuredQueue<'a> {
    world: &'a World,
    ledger: Rc<Ledger>,
}

impl<'a> MeasuredQueue<'a> {
    async fn declare(world: &'a World, queue: Queue) -> Attempt<Self> {
        queue.declare_at(0).await?;
        let messages = Messages { priorities: true, ..Messages::default() };
        Ok(MeasuredQueue {
            world,
            ledger: Ledger::open(world, &queue.name, Promises { messages, ..Promises::of_queue(&queue) }),
        })
    }

    /// In bursts with one message of each priority, which share an entry or a block.
    async fn publish(&self, count: u64) -> Attempt {
        let MeasuredQueue { world, ledger } = self;
        let mut sender = Sender::open(0, &ledger.name, sender::Mode::Confirms).await?;
        for _ in 0..count / 3 {
            for _ in 0..3 {
                let (id, body) = ledger.send(0, MESSAGE_BYTES as usize);
                sender.send(id, &body, &ledger.properties(id));
            }
            while sender.pending().len() > 0 {
                sender.exchange(world, ledger, TICK).await?;
            }
        }
        Ok(())
    }

    async fn consume(&self, count: u64) -> Attempt {
        let MeasuredQueue { world, ledger } = self;
        let bytes_read = || READS.bytes() + world.nodes[0].borrow().log_usage().read;
        let before = bytes_read();

        let subscription = Subscription::open(ledger, world.new_id(), 0, &ledger.name);
        let mut receiver = Receiver::open(0, &ledger.name, receiver::Mode::Consume, 5, 0).await?;
        let mut delivered = 0;
        // Those beyond `count` come only once the last acknowledgements have taken effect.
        while delivered < count + 5 {
            for delivery in receiver.exchange(TICK).await? {
                delivered += 1;
                if delivered <= count {
                    subscription
                        .consume(ledger.identify(&delivery.body).ok_or("an unknown message")?, delivery.redelivered);
                    receiver.settle(delivery.tag, Settlement::Ack);
                }
            }
        }

        check("deliveries read", bytes_read() - before, delivered * (3 * MESSAGE_BYTES + (16 << 10)));
        Ok(())
    }
}

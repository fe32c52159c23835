//! A client that consumes from a queue for as long as the run lasts. It holds messages, requeues some, and leaves
//! abruptly.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use warren_metastore::records::QueueKind;

use super::Queue;
pub use super::receiver::Settlement;
use super::receiver::{Mode, Receiver};
use super::single_active::Candidates;
use crate::health::Needs;
use crate::ledger::{Held, Ledger, Subscription};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, TICK, World};

/// Consumers take turns, so each with room gets one of so many messages.
const FAIR_SHARE: usize = 12;
/// A confirmed message is on its way to a consumer within this time.
const DELIVERY_MS: u64 = 1_500;

struct Consumer {
    world: Rc<World>,
    queue: Queue,
    ledger: Rc<Ledger>,
    settlement: Settlement,
    needs: Option<Needs>,
    /// Set if the queue has a single active consumer.
    candidates: Option<Rc<Candidates>>,
}

/// Starts from one to three consumers, which end each message with `settlement`.
pub fn spawn(world: &Rc<World>, queue: &Queue, ledger: &Rc<Ledger>, settlement: Settlement) {
    let candidates = queue.has("x-single-active-consumer").then(Rc::<Candidates>::default);
    for _ in 0..world.pick(&[1, 2, 2, 3]) {
        let world = Rc::clone(world);
        let queue = queue.clone();
        let ledger = Rc::clone(ledger);
        // Messages take their time to come to a queue behind the one that confirms them.
        let needs = ledger.promises.needs.filter(|_| ledger.promises.stages[0].queue == queue.name);
        tokio::task::spawn_local(
            Consumer { world, queue, ledger, settlement, needs, candidates: candidates.clone() }.run(),
        );
    }
}

impl Consumer {
    async fn run(self) {
        let world = &self.world;
        loop {
            let node = world.any_node();
            let me = world.new_id();
            if let Err(error) = self.session(node, me).await {
                world.report_failure(&format!("consumer c{me} of {}", self.queue.name), node, self.needs, &*error);
            }
            self.candidates.iter().for_each(|candidates| candidates.leave(me));
            // Now and then a backlog forms.
            world.sleep(if world.one_in(8) { 0..6_000 } else { 20..300 }).await;
        }
    }

    async fn session(&self, node: usize, me: u64) -> Attempt {
        let Consumer { world, queue, ledger, needs, candidates, .. } = self;
        let is_draining = world.phase.get() == Phase::Drain;
        let mode = world.pick(&[Mode::Consume, Mode::Consume, Mode::Consume, Mode::Stomp, Mode::Amqp10, Mode::Get]);
        let (mode, prefetch, hold_ms) = if is_draining {
            (Mode::Consume, 100, 1)
        } else if candidates.is_some() {
            // A hand-over is hardest while the active consumer always holds something.
            (Mode::Consume, world.pick(&[1, 10, 50]), world.pick(&[1, 600, 1_500]))
        } else {
            (mode, world.pick(&[1, 10, 50]), world.pick(&[1, 1, 50, 600]))
        };
        // The active consumer of a classic queue makes way for nobody.
        let priority =
            if candidates.is_some() && queue.kind == QueueKind::Quorum { world.pick(&[0, 0, 1, 2]) } else { 0 };
        let may_share = mode == Mode::Consume && queue.kind == QueueKind::Classic && candidates.is_none();
        let shares_window = may_share && !is_draining && world.one_in(3);
        note!(
            "c{me} takes from {} at {} with {mode:?}, prefetch {prefetch}, shared {shares_window}, priority {priority}",
            queue.name,
            HOSTS[node]
        );

        let subscribe = || Subscription::open(ledger, me, node, &queue.name);
        let subscriptions = if shares_window {
            vec![subscribe().sharing_window(), subscribe().sharing_window()]
        } else {
            vec![subscribe()]
        };
        subscriptions[0].set_mode(mode);
        let open = async {
            if queue.is_declared_by_clients {
                queue.declare_at(node).await?;
            }
            let mut receiver = Receiver::open(node, &queue.name, mode, prefetch, priority).await?;
            if shares_window {
                receiver.share_window(&queue.name, prefetch).await?;
            }
            Ok(receiver)
        };
        let mut receiver =
            world.expect(&format!("connecting a consumer of {}", queue.name), node, *needs, open).await?;
        candidates.iter().for_each(|candidates| candidates.subscribe(me, priority));
        let longest_stay = if candidates.is_some() { 15_000 } else { 40_000 };
        let leaves_at = if is_draining { u64::MAX } else { now() + world.number(2_000..longest_stay) };
        // Each with the time when it is settled.
        let mut held: VecDeque<(u64, u64, Held)> = VecDeque::new();
        let mut idle_since = now();
        // One that is slow leaves when the run drains, and comes back as a quick one.
        while now() < leaves_at && (is_draining || world.is_publishing()) {
            while let Some((_, tag, delivery)) = held.pop_front_if(|(due, ..)| *due <= now()) {
                let settlement = if world.one_in(15) { Settlement::Requeue } else { self.settlement };
                subscriptions[0].settle(delivery, settlement);
                receiver.settle(tag, settlement);
                candidates.iter().for_each(|candidates| candidates.settle(me));
                idle_since = now();
            }
            if held.is_empty() && mode != Mode::Get && queue.serves_in_turns() {
                self.check_progress(node, me, idle_since);
            }
            let wait = held.front().map_or(TICK, |(due, ..)| Duration::from_millis(due - now()).min(TICK));
            let exchange = receiver.exchange(wait);
            let deliveries = match mode {
                Mode::Get => world.expect(&format!("a get from {}", queue.name), node, *needs, exchange).await?,
                Mode::Consume | Mode::Amqp10 | Mode::Stomp => exchange.await?,
            };
            for delivery in deliveries {
                let Some(id) = ledger.identify(&delivery.body) else { continue };
                let entry = subscriptions[delivery.consumer].deliver(id, delivery.redelivered);
                candidates.iter().for_each(|candidates| candidates.deliver(world, me, node));
                held.push_back((now() + world.number(0..hold_ms), delivery.tag, entry));
            }
        }
        Ok(())
    }

    fn check_progress(&self, node: usize, me: u64, idle_since: u64) {
        let Consumer { world, ledger, .. } = self;
        let Some(needs) = self.needs.filter(|needs| world.is_overdue(node, *needs, idle_since)) else { return };
        let from = world.stable_since(node, needs).unwrap_or(0).max(idle_since);
        let passed_by = ledger.confirms_between(from, now() - DELIVERY_MS);
        if passed_by >= FAIR_SHARE {
            violation!("consumer c{me} at {} has got none of {passed_by} messages of {}", HOSTS[node], ledger.name);
        }
    }
}

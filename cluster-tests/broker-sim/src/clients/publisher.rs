//! A client that publishes to a queue until the run drains.

use std::rc::Rc;
use std::time::Duration;

use super::Queue;
pub use super::sender::publish;
use super::sender::{Mode, Sender};
use crate::faults::Fault;
use crate::ledger::{Ledger, PublishResult};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// The longest pause between two publishes during a rush.
const RUSH_INTERVAL_MS: u64 = 14;

struct Publisher {
    world: Rc<World>,
    queue: Queue,
    ledger: Rc<Ledger>,
    /// Messages without an outcome, at most.
    window: usize,
    /// The longest pause between two bursts.
    interval_ms: u64,
    /// Its messages are large enough to fill logs, so that they are cut and followers need snapshots.
    is_heavy: bool,
}

/// Starts from one to three publishers.
pub fn spawn(world: &Rc<World>, queue: &Queue, ledger: &Rc<Ledger>) {
    for _ in 0..world.pick(&[1, 2, 2, 3]) {
        let publisher = Publisher {
            world: Rc::clone(world),
            queue: queue.clone(),
            ledger: Rc::clone(ledger),
            window: world.pick(&[1, 8, 100, 400]),
            interval_ms: world.pick(&[200, 500, 500]),
            // A disk that raises its alarm has no room for them.
            is_heavy: world.one_in(25) && !world.plan.faults.contains(&Fault::DiskAlarm),
        };
        world.spawn_duty(publisher.run());
    }
}

impl Publisher {
    async fn run(self) {
        let Publisher { world, ledger, .. } = &self;
        while world.is_publishing() {
            let node = world.any_node();
            let me = world.new_id();
            if let Err(error) = self.session(node, me).await {
                world.report_failure(
                    &format!("publisher c{me} of {}", ledger.name),
                    node,
                    ledger.promises.needs,
                    &*error,
                );
            }
            world.sleep(20..300).await;
        }
    }

    fn length(&self) -> usize {
        let most = match self.world.number(0..1000) {
            0 if self.is_heavy => 3 << 20,
            _ if self.is_heavy => 200 << 10,
            0..30 => 10 << 10,
            _ => 200,
        };
        self.world.number(0..most) as usize
    }

    fn any_mode(&self) -> Mode {
        use Mode::*;
        let may_vanish = !self.ledger.is_never_deleted() || self.world.plan.faults.contains(&Fault::DiskLoss);
        let messages = self.ledger.promises.published();
        match self.world.pick(&[Confirms, Confirms, Amqp10, Amqp10, Transactions, Stomp]) {
            // The checks of groups and delays rely on headers that these senders leave out.
            Amqp10 | Stomp if messages.groups || messages.delay_ms.is_some() => Confirms,
            // What a full queue refuses closes their channel or connection.
            Transactions | Stomp if self.queue.is_bounded => Confirms,
            // A message without a route gets its receipt too.
            Stomp if may_vanish => Confirms,
            mode => mode,
        }
    }

    async fn session(&self, node: usize, me: u64) -> Attempt {
        let Publisher { world, queue, ledger, .. } = self;
        let needs = ledger.promises.needs;
        let mode = self.any_mode();
        note!("c{me} publishes to {} at {} with {mode:?}", queue.name, HOSTS[node]);
        let open = async {
            if queue.is_declared_by_clients {
                queue.declare_at(node).await?;
            }
            Sender::open(node, &queue.name, mode).await
        };
        let mut sender = world.expect(&format!("connecting a publisher of {}", queue.name), node, needs, open).await?;
        let leaves_at = now() + world.number(2_000..40_000);
        let mut next_at = now();
        loop {
            let is_leaving = now() >= leaves_at || !world.is_publishing();
            if is_leaving && (sender.pending().len() == 0 || world.one_in(10)) {
                return Ok(());
            }
            let is_rush = world.is_rush() && !self.is_heavy;
            if now() >= next_at || is_rush && next_at > now() + RUSH_INTERVAL_MS {
                for length in (0..if is_rush { 1 } else { world.number(1..5) }).map(|_| self.length()) {
                    if !is_leaving && sender.pending().len() < self.window && sender.can_send(length) {
                        let (id, body) = ledger.send(me, length);
                        ledger.note_route(world, id, node);
                        sender.send(id, &body, &ledger.properties(id));
                    }
                }
                next_at = now() + world.number(1..if is_rush { RUSH_INTERVAL_MS } else { self.interval_ms });
            }
            let wait = Duration::from_millis(next_at - now()).min(TICK);
            let oldest = sender.pending().next();
            if let Some(id) = oldest
                && needs.is_some_and(|needs| world.is_overdue(node, needs, ledger.sent_at(id)))
            {
                violation!("{}#{id} has no outcome, though {} is stable", ledger.name, HOSTS[node]);
            }
            let exchange = sender.exchange(world, ledger, wait);
            let outcomes = match mode {
                Mode::Transactions => {
                    world.expect(&format!("a transaction on {}", queue.name), node, needs, exchange).await?
                }
                Mode::Confirms | Mode::Amqp10 | Mode::Stomp => exchange.await?,
            };
            for (id, outcome) in outcomes {
                ledger.resolve(id, outcome);
                let is_unexplained = needs.is_some_and(|needs| world.was_calm(node, needs, ledger.sent_at(id)))
                    && !(queue.is_bounded && outcome == PublishResult::Refused);
                if is_unexplained && outcome != PublishResult::Confirmed && mode != Mode::Transactions {
                    violation!("{}#{id} is {outcome:?}, though {} is stable", ledger.name, HOSTS[node]);
                }
            }
        }
    }
}

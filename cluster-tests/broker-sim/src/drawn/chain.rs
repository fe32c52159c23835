//! Drawn queues of which each dead-letters to the next, and their consumers.

use std::rc::Rc;

use warren_queue_features::Kind;

use super::DrawnQueue;
use crate::clients::Queue;
use crate::clients::consumer::{self, Settlement};
use crate::ledger::{Arrival, Ledger, Loss, Promises, Stage};
use crate::world::World;

struct Link {
    queue: DrawnQueue,
    /// How its consumers end each message. `None`: it has no consumers, and its messages expire.
    settlement: Option<Settlement>,
}

pub struct Chain {
    links: Vec<Link>,
    /// The clients of the first queue declare it whenever they connect.
    pub is_declared_by_clients: bool,
}

impl Chain {
    /// A queue with this name, and in half of the draws one for its dead letters.
    pub fn draw(world: &World, name: &str, kind: Option<Kind>) -> Self {
        let length = if world.plan.draws_features { world.pick(&[1, 2]) } else { 1 };
        Chain::of_length(world, name, kind, length)
    }

    /// `name` and `kind` are those of the first queue.
    pub fn of_length(world: &World, name: &str, kind: Option<Kind>, length: usize) -> Self {
        let name_at = |place: usize| if place == 0 { name.to_owned() } else { format!("{name}-{place}") };
        let link_at = |place: usize| {
            let mut queue = DrawnQueue::draw(world, &name_at(place), kind.filter(|_| place == 0));
            queue.next = (place + 1 < length).then(|| name_at(place + 1));
            let rejects = queue.next.is_some() && world.one_in(2);
            Link { queue, settlement: Some(if rejects { Settlement::Reject } else { Settlement::Ack }) }
        };
        Chain { links: (0..length).map(link_at).collect(), is_declared_by_clients: false }
    }

    /// The first queue, for its workload to adjust before the set-up.
    pub fn head(&mut self) -> &mut DrawnQueue {
        &mut self.links[0].queue
    }

    /// Makes every message go to the last queue: each other one has only consumers that reject, or a TTL and none.
    pub fn dead_letter_all(&mut self, world: &World) {
        for link in self.links.iter_mut().filter(|link| link.queue.next.is_some()) {
            link.settlement = world.one_in(3).then_some(Settlement::Reject);
            if link.settlement.is_none() {
                link.queue.features.declared.message_ttl_ms = Some(world.pick(&[0, 100, 2_000]));
            }
        }
    }

    /// Declares the queues. Returns what they promise for messages that come into the first by `arrival`.
    pub async fn set_up(&mut self, world: &Rc<World>, mut arrival: Arrival) -> Promises {
        let messages = self.head().features.messages;
        // The TTL of a delayed message starts only when it is due.
        let expires_in_time = messages.delay_ms.is_none();
        let refusal_is_final = arrival == Arrival::Published && self.head().refusal_is_final();

        let mut stages = Vec::new();
        for Link { queue, settlement } in &mut self.links {
            queue.arrival = arrival;
            let stage = Stage::new(&queue.set_up(world).await, arrival);
            let stay_ms = queue.features.declared.message_ttl_ms.filter(|_| settlement.is_none() && expires_in_time);
            stages.push(Stage { longest_stay_ms: stay_ms.map(|ms| ms as u64), ..stage });
            arrival = queue.departure();
        }

        let removals = Vec::from_iter((stages.len() == 1).then_some(Loss::Expired));
        Promises { messages, removals, refusal_is_final, ..Promises::new(stages) }
    }

    /// The first queue as its clients know it, after the set-up.
    pub fn first(&self) -> Queue {
        let mut queue = self.links[0].queue.queue();
        queue.is_declared_by_clients = self.is_declared_by_clients;
        queue
    }

    pub fn start_consumers(&self, world: &Rc<World>, ledger: &Rc<Ledger>) {
        for (place, link) in self.links.iter().enumerate() {
            let queue = if place == 0 { self.first() } else { link.queue.queue() };
            if let Some(settlement) = link.settlement {
                consumer::spawn(world, &queue, ledger, settlement);
            }
        }
    }
}

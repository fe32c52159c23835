//! Chooses the faults, and aims half of them: at a node that leads a queue, and at the moments after a client has acted.
//! Blind faults mostly hit a node that has nothing under way.

use fastrand::Rng;
use warren_proto::ids::NodeId;

use crate::faults::Order;
use crate::node::name;
use crate::plan::pick;
use crate::system::now;
use crate::world::{Action, World};

/// How long a fault waits for a client to act.
const TRIGGER_TIMEOUT_MS: u64 = 500;

/// A fault that waits for its moment.
pub struct Aimed {
    pub order: Order,
    trigger: Option<Action>,
    drawn_at: u64,
    /// From the action to the fault: up to the time that a request takes to be committed.
    delay_ms: u64,
    due_at: u64,
}

impl Aimed {
    pub fn draw(rng: &mut Rng, world: &World) -> Self {
        let (fault, most) = (pick(rng, &world.plan.faults), pick(rng, &[500, 3_000, 3_000, 12_000]));
        let node = any_leader(rng, world).filter(|_| rng.bool()).unwrap_or_else(|| rng.usize(..world.plan.nodes));
        let trigger = pick(rng, &[None, None, Some(Action::Publish), Some(Action::Settle)]);
        Aimed {
            order: Order { fault, node, lasts_ms: rng.u64(most / 10..most) },
            trigger,
            drawn_at: now(),
            delay_ms: rng.u64(..5 * world.plan.step_ms + 4),
            due_at: now() + trigger.map_or(0, |_| TRIGGER_TIMEOUT_MS),
        }
    }

    pub fn is_due(&mut self, world: &World) -> bool {
        let acted_at = |action: Action| world.acted_at[action as usize].get();
        if let Some(action) = self.trigger.take_if(|action| acted_at(*action) >= self.drawn_at) {
            self.due_at = acted_at(action) + self.delay_ms;
        }
        self.due_at <= now()
    }
}

/// The leader or home of some queue, as some node knows it.
fn any_leader(rng: &mut Rng, world: &World) -> Option<usize> {
    let (broker, _) = world.nodes[rng.usize(..world.plan.nodes)].borrow().broker()?;
    let queue = rng.choice(broker.metadata().queues())?;
    let leader = broker.leader_of(&*broker.metadata().queue_target(&queue.vhost, &queue.name)?)?;
    (0..world.plan.nodes).find(|node| NodeId::of_name(&name(*node)) == leader)
}

//! Large messages pile up in a durable queue until its disks are full, and are consumed only then.

pub mod scripts;

use std::rc::Rc;

use warren_metastore::records::QueueKind;

use crate::clients::Queue;
use crate::clients::consumer::{self, Settlement};
use crate::clients::sender::{Mode, Sender};
use crate::ledger::{Ledger, Promises};
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, TICK, World};

const MESSAGE_BYTES: usize = 512 << 10;
/// More than any small disk holds.
const MOST_MESSAGES: u64 = 280;
const WINDOW: usize = 4;

pub async fn start(world: &Rc<World>, name: &str) {
    let outlasts_faults = world.plan.classic_copies() > 1 || !world.plan.may_lose_a_node();
    let queue = Queue::new(name, if outlasts_faults { QueueKind::Classic } else { QueueKind::Quorum }, 3);
    queue.set_up(world).await;
    let ledger = Ledger::open(world, name, Promises::of_queue(&queue));

    let world = Rc::clone(world);
    Rc::clone(&world).spawn_duty(async move {
        let until = now() + world.number(world.plan.duration_ms / 3..world.plan.duration_ms);
        while now() < until {
            if let Err(error) = publish(&world, &ledger, until).await {
                note!("the publisher of {} failed: {error}", ledger.name);
            }
            world.sleep(20..300).await;
        }
        consumer::spawn(&world, &queue, &ledger, Settlement::Ack);
    });
}

async fn publish(world: &World, ledger: &Ledger, until: u64) -> Attempt {
    let mut sender = Sender::open(world.any_node(), &ledger.name, Mode::Confirms).await?;
    let me = world.new_id();
    while now() < until {
        let is_enough = ledger.confirms_between(0, u64::MAX) as u64 >= MOST_MESSAGES;
        if !is_enough && sender.pending().len() < WINDOW && sender.can_send(MESSAGE_BYTES) {
            let (id, body) = ledger.send(me, MESSAGE_BYTES);
            sender.send(id, &body, &ledger.properties(id));
        }
        for (id, outcome) in sender.exchange(world, ledger, TICK).await? {
            ledger.resolve(id, outcome);
        }
    }
    Ok(())
}

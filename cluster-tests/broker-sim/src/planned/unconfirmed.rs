//! Publishers that ask for no confirms. Their messages are owed as if they had been confirmed.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout_at;
use warren_client::amqp091::Error;
use warren_queue_features::Kind;

use super::stay_connected;
use crate::clients::connect;
use crate::clients::sender::publish_with;
use crate::drawn::Chain;
use crate::ledger::{Arrival, Ledger, PublishResult};
use crate::node::Status;
use crate::system::now;
use crate::world::{Attempt, World};

/// A node that is still in service so long after a publish has read that publish.
const READ_MS: u64 = 300;

pub async fn start(world: &Rc<World>) {
    for (name, kind) in [("unconfirmed-classic", Some(Kind::Classic)), ("unconfirmed-any", None)] {
        let mut chain = Chain::of_length(world, name, kind, 1);
        // Without confirms, nobody would learn what a limit refuses.
        chain.head().may_have_limits = false;
        let ledger = Ledger::open(world, name, chain.set_up(world, Arrival::Published).await);
        chain.start_consumers(world, &ledger);

        let world = Rc::clone(world);
        Rc::clone(&world).spawn_duty(async move {
            stay_connected(&world, name, async |node| publish(&world, &ledger, node).await).await;
        });
    }
}

async fn publish(world: &World, ledger: &Ledger, node: usize) -> Attempt {
    let mut client = connect(node).await?;
    let me = world.new_id();
    let mut unread = VecDeque::new();

    while world.is_publishing() {
        let (id, body) = ledger.send(me, 0);
        publish_with(&mut client, "", &ledger.name, &body, &ledger.properties(id));
        unread.push_back(id);

        // A publish is most at risk while a node closes its queues.
        let is_any_stopping = world.nodes.iter().any(|node| node.borrow().status() == Status::Stopping);
        let pause = Duration::from_millis(world.number(1..if is_any_stopping { 30 } else { 300 }));
        let next_at = tokio::time::Instant::now() + pause;
        while let Ok(exchanged) = timeout_at(next_at, client.exchange()).await {
            // The node takes every publish that comes before the answer to its close.
            if matches!(exchanged, Err(Error::ConnectionClosed(..))) {
                unread.drain(..).for_each(|id| ledger.resolve(id, PublishResult::Confirmed));
            }
            exchanged?;
        }

        while world.nodes[node].borrow().status() == Status::Ready
            && let Some(id) = unread.pop_front_if(|id| now() >= ledger.sent_at(*id) + READ_MS)
        {
            ledger.resolve(id, PublishResult::Confirmed);
        }
    }
    Ok(())
}

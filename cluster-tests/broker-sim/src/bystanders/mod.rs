//! Clients that check "Neighbours" of `docs/reference/guarantees.md`, beside the workloads of every run.
//!
//! A workload has to make progress only once the whole cluster has been stable for some seconds. A [`probe`] has to be
//! served whenever its own nodes are well, whatever goes on elsewhere. One node has the neighbours that could be in its
//! way: a QoS 0 [`subscriber`] of all that the probes publish, and an [`owner`] of what another client wants.

mod owner;
mod probe;
mod subscriber;

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::BasicAck;

use crate::trace::{note, violation};
use crate::world::{Attempt, World};
use probe::Route;

/// In the name of each of their queues, and the first word of their routing keys.
const NAME: &str = "bystander";

/// Who is where.
#[derive(Debug, Clone, Copy)]
pub struct Cast {
    /// The node of the subscriber and the owner.
    pub neighbour: usize,
    /// Another node: that of the probe whose queue is local, and of the owner's successor.
    pub witness: usize,
    /// The subscriber never reads from its socket.
    pub is_subscriber_stalled: bool,
    /// The local probe sends megabytes to the subscriber when that cannot take them.
    pub floods: bool,
}

impl Cast {
    pub fn draw(world: &World) -> Self {
        let neighbour = world.plan.departure.map_or_else(|| world.any_node(), |departure| departure.node);
        Cast {
            neighbour,
            witness: other_node(world, neighbour),
            is_subscriber_stalled: world.one_in(4),
            floods: world.one_in(2),
        }
    }
}

/// Whether a queue is one of theirs. Faults are not aimed at these, and the operator does not move them.
pub fn own(queue: &str) -> bool {
    queue.contains(NAME)
}

/// Declares their queues before any fault, and starts them.
pub async fn start(world: &Rc<World>, cast: Cast) {
    note!("{cast:?}");
    subscriber::spawn(world, cast);

    let remote = world.any_node();
    let started = tokio::try_join!(
        probe::start(world, cast.witness, Route::Local, cast.floods.then_some(cast)),
        probe::start(world, remote, Route::Remote(other_node(world, remote)), None),
        probe::start(world, world.any_node(), Route::Replicated, None),
        owner::start(world, cast),
    );
    if let Err(error) = started {
        violation!("the bystanders cannot be set up: {error}");
    }
}

fn other_node(world: &World, node: usize) -> usize {
    let nodes = world.plan.nodes;
    (node + world.number(1..nodes as u64) as usize) % nodes
}

/// Waits until the publishes with the sequence numbers `unconfirmed` are confirmed, and `wanted` is delivered.
/// Acknowledges every delivery, since earlier connections may have left messages.
pub async fn confirms_and_delivery(client: &mut Client, mut unconfirmed: BTreeSet<u64>, wanted: &Bytes) -> Attempt {
    let mut is_delivered = false;
    while !is_delivered || !unconfirmed.is_empty() {
        match client.events().pop_front() {
            Some(Event::Confirm { tag, multiple, accepted: true }) => {
                unconfirmed.retain(|other| if multiple { *other > tag } else { *other != tag });
            }
            Some(Event::Delivery(content)) => {
                is_delivered |= content.body == *wanted;
                client.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
            }
            // The message was only for a neighbour that has left.
            Some(Event::Returned(_)) => {}
            Some(other) => return Err(format!("{other:?}").into()),
            None => client.exchange().await?,
        }
    }
    Ok(client.flush()?)
}

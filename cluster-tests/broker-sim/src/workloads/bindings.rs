//! A binding that one node has confirmed, or its removal, takes effect on every connected node.

use std::rc::Rc;

use bytes::Bytes;
use warren_client::amqp091::Event;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, Method, QueueBind, QueueUnbind};

use crate::clients::{Queue, connect, publisher, short};
use crate::health::Needs;
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// A confirm waits only 50 ms for the other nodes. One behind a relay may take some more.
pub(super) const SPREAD_MS: std::ops::Range<u64> = 250..300;

pub async fn start(world: &Rc<World>, name: &str) {
    Queue::new(name, QueueKind::Quorum, world.plan.nodes).with("x-max-length", 10_i64).set_up(world).await;
    world.spawn_duty(run(Rc::clone(world), name.to_owned()));
}

async fn run(world: Rc<World>, name: String) {
    let needs = super::needs(&world, world.plan.nodes);
    while world.is_publishing() {
        // A change without a reply may take effect at any later time, so no key is used twice.
        let exchange = world.pick(&["amq.direct", "amq.topic"]);
        let key = format!("key{}", world.new_id());
        let queue = short(&name);
        let routing_key = short(&key);
        let bind = QueueBind {
            queue: queue.clone(),
            exchange: short(exchange),
            routing_key: routing_key.clone(),
            ..Default::default()
        };
        let unbind = QueueUnbind { queue, exchange: short(exchange), routing_key, ..Default::default() };
        for (change, is_bound) in [(Method::from(bind), true), (unbind.into(), false)] {
            let node = world.any_node();
            let call = async { Ok(connect(node).await?.call(change).await?) };
            let changed = world.expect("a change of bindings", node, Some(needs), call).await;
            world.sleep(SPREAD_MS).await;
            if changed.is_err() {
                break;
            }
            note!("{key} is {} by {}", if is_bound { "bound" } else { "unbound" }, HOSTS[node]);
            for node in [world.any_node(), world.any_node()] {
                let began = now();
                let is_routed = world.expect("a probe", node, Some(needs), is_routed(node, exchange, &key)).await;
                if is_routed.is_ok_and(|is_routed| is_routed != is_bound)
                    && world.was_calm(node, Needs::Majority, began)
                {
                    violation!("{} routes {key} by stale bindings", HOSTS[node]);
                }
            }
        }
    }
}

async fn is_routed(node: usize, exchange: &str, key: &str) -> Attempt<bool> {
    let mut client = connect(node).await?;
    client.call(ConfirmSelect::default()).await?;
    publisher::publish(&mut client, exchange, key, &Bytes::new());
    while client.events().is_empty() {
        client.exchange().await?;
    }
    Ok(!matches!(client.events().front(), Some(Event::Returned(_))))
}

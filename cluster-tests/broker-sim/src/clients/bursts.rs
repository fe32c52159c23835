//! Publishers whose messages have properties of their own. Each sends a burst, and waits for its confirms.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use warren_client::amqp091::Event;
use warren_proto::amqp091::{ConfirmSelect, Properties, RawPublish};

use super::connect;
use crate::ledger::{Ledger, PublishResult};
use crate::node::HOSTS;
use crate::trace::note;
use crate::world::{Attempt, World};

pub struct Bursts {
    pub queue: String,
    /// They publish through an exchange with the queue's name.
    pub has_exchange: bool,
    /// By a message's number.
    pub properties: Box<dyn Fn(u64) -> Properties>,
    /// They send again what was not confirmed, and some of what was.
    pub repeats: bool,
}

impl Bursts {
    /// Starts two publishers.
    pub fn spawn(self, world: &Rc<World>, ledger: &Rc<Ledger>) {
        for bursts in std::iter::repeat_n(Rc::new(self), 2) {
            world.spawn_duty(bursts.run(Rc::clone(world), Rc::clone(ledger)));
        }
    }

    async fn run(self: Rc<Self>, world: Rc<World>, ledger: Rc<Ledger>) {
        let mut burst = BTreeMap::new();
        while world.is_publishing() {
            let node = world.any_node();
            if let Err(error) = self.session(&world, &ledger, node, &mut burst).await {
                world.report_failure(&format!("a publisher of {}", ledger.name), node, ledger.promises.needs, &*error);
            }
            world.sleep(20..300).await;
        }
    }

    async fn session(&self, world: &World, ledger: &Ledger, node: usize, burst: &mut BTreeMap<u64, Bytes>) -> Attempt {
        let me = world.new_id();
        note!("c{me} publishes to {} at {}", self.queue, HOSTS[node]);
        let mut client = connect(node).await?;
        client.call(ConfirmSelect::default()).await?;

        let exchange = if self.has_exchange { self.queue.as_str() } else { "" };
        let mut tags = 1u64..;
        while world.is_publishing() && !world.one_in(50) {
            burst.retain(|_, _| self.repeats);
            burst.extend(
                (0..world.number(1..5)).map(|_| ledger.send(me, world.pick(&[20, 20, 20, 200, 200, 900, 5_000]))),
            );
            let mut pending = BTreeMap::new();
            for ((id, body), tag) in burst.iter().zip(&mut tags) {
                let publish =
                    RawPublish { exchange, routing_key: self.queue.as_bytes(), mandatory: true, immediate: false };
                client.publish(publish, |out| (self.properties)(*id).encode(out), body);
                pending.insert(tag, *id);
            }

            while !pending.is_empty() {
                client.exchange().await?;
                for event in client.events().drain(..) {
                    let Event::Confirm { tag, multiple, accepted } = event else {
                        return Err(format!("{event:?}").into());
                    };
                    let first = if multiple { 0 } else { tag };
                    for (_, id) in pending.extract_if(first..=tag, |_, _| true).filter(|_| accepted) {
                        ledger.resolve(id, PublishResult::Confirmed);
                        if !world.one_in(4) {
                            burst.remove(&id);
                        }
                    }
                }
            }
            world.sleep(if world.is_rush() { 1..14 } else { 1..400 }).await;
        }
        Ok(())
    }
}

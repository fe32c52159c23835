//! Remote procedure calls amid faults: a caller binds a new key, and then sends that key in a request. The node that
//! delivers the request must never return the reply as unroutable, even while it is cut off from the majority.

pub mod scripts;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, QueueBind};

use crate::clients::{Queue, connect, publisher, short};
use crate::faults::Fault;
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// Both queues are named as bystanders, so that the operator leaves them alone.
const REQUESTS: &str = "bystander-requests";
const REPLIES: &str = "bystander-replies";
const EXCHANGE: &str = "amq.direct";

/// The faults after which a node may be behind without knowing it. Random cuts include one-sided suspicion.
const FAULTS: [Fault; 5] = [Fault::Pause, Fault::Isolate, Fault::CutAtRandom, Fault::PowerLoss, Fault::StalledDisk];

/// Starts a caller and a server in half of the runs that have a suitable fault.
pub async fn start(world: &Rc<World>) {
    let is_suitable = FAULTS.iter().any(|fault| world.plan.faults.contains(fault)) && !world.plan.may_lose_a_node();
    if !is_suitable || !world.has_baseline() || world.one_in(2) {
        return;
    }
    for name in [REQUESTS, REPLIES] {
        Queue::new(name, QueueKind::Quorum, world.plan.nodes).with("x-max-length", 10_i64).set_up(world).await;
    }

    let server = Server { world: Rc::clone(world), node: world.any_node() };
    tokio::task::spawn_local(server.keep_serving());
    tokio::task::spawn_local(keep_calling(Rc::clone(world)));
}

/// Binds a new key and sends it as a request. The key is the current time.
async fn call(client: &mut Client) -> Attempt {
    let key = now().to_string();
    let bind =
        QueueBind { queue: short(REPLIES), exchange: short(EXCHANGE), routing_key: short(&key), ..Default::default() };
    client.call(bind).await?;
    publisher::publish(client, "", REQUESTS, &Bytes::from(key));
    Ok(client.flush()?)
}

async fn keep_calling(world: Rc<World>) {
    while world.is_publishing() {
        world.sleep(300..1_000).await;
        let attempt = async {
            let mut client = connect(world.any_node()).await?;
            call(&mut client).await?;
            client.close().await;
            Attempt::Ok(())
        };
        // The caller gives a struck node up quickly, because the calls during a fault are those that matter.
        if let Ok(Err(error)) = timeout(Duration::from_secs(1), attempt).await {
            note!("a call failed: {error}");
        }
    }
}

struct Server {
    world: Rc<World>,
    node: usize,
}

impl Server {
    async fn keep_serving(self) {
        while self.world.is_publishing() {
            if let Err(error) = self.serve().await {
                note!("the server at {} failed: {error}", HOSTS[self.node]);
                self.world.sleep(100..500).await;
            }
        }
    }

    async fn serve(&self) -> Attempt {
        let mut client = connect(self.node).await?;
        client.call(BasicConsume { queue: short(REQUESTS), ..Default::default() }).await?;

        while self.world.is_publishing() {
            match client.events().pop_front() {
                Some(Event::Delivery(request)) => {
                    publisher::publish(&mut client, EXCHANGE, str::from_utf8(&request.body)?, &request.body);
                    client.send(BasicAck { delivery_tag: request.method.delivery_tag, multiple: false });
                }
                Some(Event::Returned(reply)) => {
                    let request = str::from_utf8(&reply.body)?;
                    violation!("{} has no route for the reply to request {request}", HOSTS[self.node]);
                }
                Some(other) => return Err(format!("{other:?}").into()),
                None => timeout(TICK, client.exchange()).await.unwrap_or(Ok(()))?,
            }
        }
        Ok(())
    }
}

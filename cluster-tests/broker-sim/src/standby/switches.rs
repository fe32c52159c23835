//! The random run: the sites swap their roles twice, amid clients and faults.

use std::rc::Rc;

use serde_json::json;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ExchangeDeclare, FieldTable, QueueBind};
use warren_queue_features::{Features, Kind, Rules};

use super::clients;
use super::flows::Flow;
use super::link::Condition;
use super::moves::start_shovel;
use super::sites::Sites;
use crate::clients::{Queue, connect, short};
use crate::drawn::{DrawnQueue, policy};
use crate::ledger::Arrival;
use crate::world::{Attempt, PROGRESS_BOUND_MS, Phase, World};

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites) -> Option<usize> {
    let world = sites.world(sites.primary);
    world.phase.set(Phase::SetUp);
    let Topology { flows, queues } = sites.play(sites.primary, set_up(Rc::clone(&world)))?;

    let mut was_planned = false;
    for turn in 0..2 {
        // The standby comes to queues that are in use. After an unplanned promotion, its own have gone another way.
        flows.iter().for_each(|flow| clients::start(sites, flow));
        sites.pass(world.number(0..3_000))?;
        if !was_planned {
            sites.follow(turn > 0)?;
        }
        sites.await_standby()?;

        sites.begin_faults();
        sites.pass(world.number(6_000..16_000))?;
        was_planned = world.one_in(2);
        if !was_planned && world.one_in(2) {
            sites.wan.set(Condition::Cut);
        }
        let complete_at = sites.promote(was_planned)?;

        // The old primary's clients have gone on until now, if it let them.
        sites.end_clients(sites.standby());
        sites.wan.set(Condition::Sound);
        if !was_planned {
            flows.iter().for_each(|flow| flow.excuse_from(complete_at));
        }
    }

    if !was_planned {
        sites.follow(true)?;
    }
    sites.pass(PROGRESS_BOUND_MS)?;
    sites.play(sites.primary, lift_limits(sites.world(sites.primary), queues))?;
    sites.await_standby()?;
    sites.await_equal_states(&[])?;
    sites.compare_replicas()?;
    clients::audit(sites, &flows)
}

#[derive(Default)]
struct Topology {
    flows: Vec<Rc<Flow>>,
    queues: Vec<DrawnQueue>,
}

async fn set_up(world: Rc<World>) -> Attempt<Topology> {
    let mut topology = Topology::default();
    topology.add_chain(&world, &["orders", "retries", "failures"][..world.pick(&[2_usize, 3])]).await?;
    topology.add_chain(&world, &["jobs"]).await?;
    topology.add_shovel(&world).await?;

    let segment_bytes = world.pick(&[5_000_i64, 500_000_000]);
    Queue::new("events", QueueKind::Stream, 3)
        .with("x-stream-max-segment-size-bytes", segment_bytes)
        .set_up(&world)
        .await;
    let mut flow = Flow::new(&["events"]);
    flow.is_stream = true;
    topology.flows.push(Rc::new(flow));
    Ok(topology)
}

impl Topology {
    /// Its messages are delayed, so that some are confirmed well before they move.
    async fn add_shovel(&mut self, world: &Rc<World>) -> Attempt {
        let mut flow = Flow::new(&["inbox", "archive"]);
        flow.is_shovelled = true;
        flow.features.delay_ms = Some(2_000);
        for name in &flow.queues {
            Queue::new(name, QueueKind::Quorum, 3).set_up(world).await;
        }
        self.flows.push(Rc::new(flow));

        let definition = json!({
            "src-uri": "amqp://", "src-queue": "inbox", "dest-uri": "amqp://", "dest-queue": "archive",
            "reconnect-delay": 1,
        });
        start_shovel(Rc::clone(world), "archiving", definition).await
    }

    /// Declares replicated queues with drawn features, sometimes behind a delayed exchange.
    async fn add_chain(&mut self, world: &Rc<World>, names: &[&str]) -> Attempt {
        let mut flow = Flow::new(names);
        let is_delayed = world.one_in(3);
        let mut arrival = if is_delayed { Arrival::Retried } else { Arrival::Published };
        for (place, name) in names.iter().enumerate() {
            let mut queue =
                DrawnQueue::draw(world, name, Some(world.pick(&[Kind::Quorum, Kind::Quorum, Kind::Mirrored])));
            queue.arrival = arrival;
            queue.next = names.get(place + 1).map(|next| (*next).to_owned());
            queue.set_up(world).await;
            if place == 0 {
                flow.features = queue.features.messages;
                flow.features.ttl_ms.take_if(|_| queue.next.is_none());
            }
            arrival = queue.departure();
            self.queues.push(queue);
        }

        if is_delayed {
            flow.exchange = names[0].to_owned();
            let name = || short(names[0]);
            let kind = short("x-delayed-message");
            let arguments = FieldTable::new().with("x-delayed-type", "direct");
            let mut client = connect(world.any_node()).await?;
            client
                .call(ExchangeDeclare { exchange: name(), kind, durable: true, arguments, ..Default::default() })
                .await?;
            client
                .call(QueueBind { queue: name(), exchange: name(), routing_key: name(), ..Default::default() })
                .await?;
        }
        self.flows.push(Rc::new(flow));
        Ok(())
    }
}

/// A source that retries gets past a small limit only slowly.
async fn lift_limits(world: Rc<World>, queues: Vec<DrawnQueue>) -> Attempt {
    for queue in queues {
        let unlimited = Features { policy: Rules::default(), ..queue.features };
        policy::set(&world, &queue.name, unlimited.policy_definition()).await?;
    }
    Ok(())
}

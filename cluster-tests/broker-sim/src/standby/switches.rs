//! The random runs: the sites swap their roles amid clients and faults, twice or many times.

use std::ops::Range;
use std::rc::Rc;

use serde_json::json;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ExchangeDeclare, FieldTable, QueueBind};
use warren_queue_features::{Features, Kind, Rules};

use super::clients;
use super::flows::Flow;
use super::link::Condition;
use super::moves::{start_move, start_shovel};
use super::sites::Sites;
use crate::clients::{Queue, connect, short};
use crate::drawn::{DrawnQueue, policy};
use crate::ledger::Arrival;
use crate::node::HOSTS;
use crate::trace::note;
use crate::world::{Attempt, PROGRESS_BOUND_MS, Phase, World};

/// The queue that jobs keep emptying.
const PARKED: &str = "parked";

/// How often a run promotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Twice, each time after a long spell of faults.
    Slow,
    /// Four to seven times in short order, mostly as planned. Jobs and a shovel over AMQP move messages too, so that
    /// more are on their way.
    Rapid,
}

impl Pace {
    /// How long faults go on before a promotion is ordered.
    fn faults_ms(self) -> Range<u64> {
        match self {
            Pace::Slow => 6_000..16_000,
            Pace::Rapid => 500..6_000,
        }
    }
}

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites, pace: Pace) -> Option<usize> {
    let world = sites.world(sites.primary);
    world.phase.set(Phase::SetUp);
    let Topology { flows, queues } = sites.play(sites.primary, set_up(Rc::clone(&world), pace))?;

    let turns = if pace == Pace::Rapid { world.number(4..8) } else { 2 };
    let mut was_planned = false;
    for turn in 0..turns {
        // The standby comes to queues that are in use. After an unplanned promotion, its own have gone another way.
        flows.iter().for_each(|flow| clients::start(sites, flow));
        if pace == Pace::Rapid {
            sites.spawn(sites.primary, keep_moving(sites.world(sites.primary)));
        }
        sites.pass(world.number(0..3_000))?;
        if !was_planned {
            sites.follow(turn > 0)?;
        }
        sites.await_standby()?;

        sites.begin_faults();
        sites.pass(world.number(pace.faults_ms()))?;
        was_planned = if pace == Pace::Rapid { !world.one_in(3) } else { world.one_in(2) };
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

async fn set_up(world: Rc<World>, pace: Pace) -> Attempt<Topology> {
    let mut topology = Topology::default();
    topology.add_chain(&world, &["orders", "retries", "failures"][..world.pick(&[2_usize, 3])]).await?;
    topology.add_chain(&world, &["jobs"]).await?;
    topology.add_shovel(&world, "archiving", ["inbox", "archive"], "amqp://").await?;
    if pace == Pace::Rapid {
        let uri = format!("amqp://guest:guest@{}", HOSTS[1]);
        topology.add_shovel(&world, "sending", ["outgoing", "sent"], &uri).await?;
        topology.add_moved(&world, [PARKED, "target"]).await;
    }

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
    /// Declares the source and the target of a shovel or job. Some messages are delayed, and so confirmed well before
    /// they move.
    async fn add_moved(&mut self, world: &Rc<World>, queues: [&str; 2]) {
        let mut flow = Flow::new(&queues);
        flow.is_shovelled = true;
        flow.features.delay_ms = Some(2_000);
        for name in &flow.queues {
            Queue::new(name, QueueKind::Quorum, 3).set_up(world).await;
        }
        self.flows.push(Rc::new(flow));
    }

    async fn add_shovel(&mut self, world: &Rc<World>, name: &'static str, queues: [&str; 2], uri: &str) -> Attempt {
        self.add_moved(world, queues).await;

        let [source, target] = queues;
        let definition = json!({
            "src-uri": uri, "src-queue": source, "dest-uri": uri, "dest-queue": target,
            "reconnect-delay": 1,
        });
        start_shovel(Rc::clone(world), name, definition).await
    }

    /// Declares replicated queues with drawn features, sometimes behind a delayed exchange.
    async fn add_chain(&mut self, world: &Rc<World>, names: &[&str]) -> Attempt {
        let mut flow = Flow::new(names);
        let is_delayed = world.one_in(3);
        let mut arrival = if is_delayed { Arrival::Retried } else { Arrival::Published };
        for (place, name) in names.iter().enumerate() {
            let kind = match world.pick(&[Kind::Quorum, Kind::Quorum, Kind::Classic, Kind::Classic, Kind::Mirrored]) {
                // A standby copies only queues that are Raft groups.
                Kind::Classic if world.plan.classic_copies() == 1 => Kind::Mirrored,
                kind => kind,
            };
            let mut queue = DrawnQueue::draw(world, name, Some(kind));
            queue.keep_local(world, false);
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

/// Starts one short job after another.
async fn keep_moving(world: Rc<World>) {
    loop {
        if let Err(error) = start_move(Rc::clone(&world), PARKED, world.number(1..10)).await {
            note!("no job on {PARKED} was started: {error}");
        }
        world.sleep(20..500).await;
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

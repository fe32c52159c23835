//! Fixed stories: a job and two shovels empty a queue while the standby's copy of their target is down.

use std::rc::Rc;

use serde_json::{Value, json};
use warren_broker::operations::Actor;
use warren_metastore::records::QueueKind;
use warren_queue_jobs::{Action, Spec};

use super::Story;
use super::clients;
use super::flows::Flow;
use super::link::Condition;
use super::outages::{LETTERS, OUTAGE_MS, publish, stop_copy};
use super::sites::Sites;
use crate::clients::Queue;
use crate::node::HOSTS;
use crate::world::{Attempt, World};

/// Messages that each shovel takes. The job takes the others.
const SHOVELLED: u64 = 15;
/// Longer than a mover takes, and than an election.
const MOVE_MS: u64 = 5_000;

/// With `has_outage`, a transfer skips the moves. Returns how many messages had to survive.
pub fn run(sites: &mut Sites, story: Story, has_outage: bool) -> Option<usize> {
    let primary = sites.primary;
    let flow = Rc::new(Flow::new(&["source", "target"]));
    sites.play(primary, async {
        Queue::new("source", QueueKind::Quorum, 3).declare_at(0).await?;
        Queue::new("target", QueueKind::Quorum, 1).declare_at(0).await
    })?;
    sites.play(primary, publish(Rc::clone(&flow), LETTERS as usize, 100))?;
    sites.follow(false)?;
    sites.await_standby()?;

    stop_copy(&sites.world(sites.standby()), "target");
    if has_outage {
        sites.wan.set(Condition::Cut);
        sites.pass(OUTAGE_MS)?;
    }
    sites.play(primary, start_move(sites.world(primary), "source", LETTERS - 2 * SHOVELLED))?;
    sites.pass(MOVE_MS)?;
    for (name, uri) in [("inside", "amqp://".to_owned()), ("outside", format!("amqp://guest:guest@{}", HOSTS[1]))] {
        let definition = json!({
            "src-uri": uri, "src-queue": "source", "src-delete-after": SHOVELLED,
            "dest-uri": uri, "dest-queue": "target",
        });
        sites.play(primary, start_shovel(sites.world(primary), name, definition))?;
        sites.pass(MOVE_MS)?;
    }
    sites.wan.set(Condition::Sound);
    sites.await_equal_states(&["source"])?;

    // Nothing is excused, so each message must be there exactly once.
    let is_planned = story == Story::MovesPlanned;
    if !is_planned {
        sites.wan.set(Condition::Cut);
    }
    sites.boot()?;
    sites.promote(is_planned)?;
    let confirmed = clients::audit(sites, &[flow])?;
    sites.compare_replicas()?;
    Some(confirmed)
}

/// Has a job move messages to the queue `target`.
pub async fn start_move(world: Rc<World>, queue: &'static str, count: u64) -> Attempt {
    let spec = Spec {
        action: Action::Move,
        to: Some("target".to_owned()),
        count: Some(count),
        rate: None,
        conditions: Default::default(),
        dry_run: false,
    };
    let start = world.operate(0, move |broker| async move {
        warren_queue_jobs::start(&broker, &Actor::Operator, "/", queue, spec).await
    });
    start.await.map(drop)
}

pub async fn start_shovel(world: Rc<World>, name: &'static str, definition: Value) -> Attempt {
    let set = world.operate(0, move |broker| async move {
        broker.parameters().set_parameter(&Actor::Operator, "/", "shovel", name, definition).await
    });
    set.await.map(drop)
}

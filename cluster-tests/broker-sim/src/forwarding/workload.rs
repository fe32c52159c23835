//! Messages pass a shovel and an exchange link, while an operator imports their unchanged definitions, renames the
//! cluster, and makes the shovel's destination refuse some messages for a while.
//!
//! ```text
//! exchange NAME-in -> queue NAME-in -> shovel -> exchange NAME-up -> link -> exchange NAME-out -> queue NAME-out
//! ```
//!
//! All queues are replicated, so no fault excuses a loss. A ledger cannot follow the link's changing queues, so this
//! workload counts the copies itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use warren_metastore::records::Parameter;
use warren_proto::ids::Reference;

use super::{
    CLOSED, OPEN, SETTLE, address, binding, import, parameter, permission, publish_at, quorum_queue, receive,
    rename_cluster, restrict, subscribe,
};
use crate::health::Needs;
use crate::system::now;
use crate::trace::{note, violation};
use crate::workloads::Workload;
use crate::world::{Attempt, Phase, TICK, World};

/// Without a fault, a refusal and a rename may each double a message.
const MAX_COPIES: usize = 4;
const DRAIN_TIMEOUT_MS: u64 = 120_000;

struct Pipeline {
    world: Rc<World>,
    /// Also the name of the shovel, its user, the upstream and the policy.
    name: String,
    definitions: Value,
    sent_at: RefCell<BTreeMap<u64, u64>>,
    confirmed: RefCell<BTreeSet<u64>>,
    /// For each message that has arrived, its deliveries without the mark `redelivered`.
    copies: RefCell<BTreeMap<u64, usize>>,
}

pub async fn start(world: &Rc<World>, name: &str) {
    let name = format!("{name}-linked");
    let pipeline = Rc::new(Pipeline {
        world: Rc::clone(world),
        definitions: definitions(world, &name),
        name,
        sent_at: RefCell::default(),
        confirmed: RefCell::default(),
        copies: RefCell::default(),
    });
    let revisions = match pipeline.set_up().await {
        Ok(revisions) => revisions,
        Err(error) => return violation!("{} cannot be defined: {error}", pipeline.name),
    };

    world.spawn_duty(async move {
        let publish_and_wait = async {
            tokio::join!(pipeline.publish(), pipeline.operate(), pipeline.rename());
            pipeline.await_arrivals().await;
        };
        tokio::select! {
            biased;
            () = publish_and_wait => {}
            () = pipeline.consume() => {}
        }
        if pipeline.revisions().await.is_ok_and(|latest| latest != revisions) {
            violation!("an import of the same definitions has changed the parameters of {}", pipeline.name);
        }
    });
}

fn definitions(world: &World, name: &str) -> Value {
    let [input, up, out] = ["in", "up", "out"].map(|part| format!("{name}-{part}"));
    let exchange = |name: &str, kind: &str| json!({"vhost": "/", "name": name, "type": kind, "durable": true});
    let uris = || match world.one_in(2) {
        true => json!(format!("amqp://{name}@")),
        false => (0..world.plan.nodes).map(|node| address(name, node, "/")).collect(),
    };

    let shovel = json!({
        "src-uri": "amqp://", "src-queue": input, "dest-uri": uris(), "dest-exchange": up, "reconnect-delay": 0.3,
    });
    let upstream = json!({"uri": uris(), "exchange": up, "queue-type": "quorum", "reconnect-delay": 1});
    let federate = json!({"federation-upstream": name});
    json!({
        "users": [{"name": name, "password": "guest", "tags": []}],
        "permissions": [permission(name, "/")],
        "exchanges": [exchange(&input, "fanout"), exchange(&up, "topic"), exchange(&out, "topic")],
        "queues": [quorum_queue(&input), quorum_queue(&out)],
        "bindings": [binding(&input, &input), binding(&out, &out)],
        "parameters": [parameter("shovel", name, shovel), parameter("federation-upstream", name, upstream)],
        "policies": [{
            "vhost": "/", "name": name, "pattern": format!("^{out}$"), "apply-to": "exchanges", "definition": federate,
        }],
    })
}

impl Pipeline {
    /// Returns once the link's queue is bound, since the exchange before it drops messages until then.
    async fn set_up(&self) -> Attempt<Vec<Reference>> {
        import(&self.world, self.world.any_node(), &self.definitions).await?;
        loop {
            let links = self.world.operate(0, |broker| async move { warren_shovel::control::links(&broker).await });
            if links.await?.iter().any(|link| link.name().starts_with(&self.name) && link.label() == "running") {
                return self.revisions().await;
            }
            sleep(TICK).await;
        }
    }

    /// When the shovel and the upstream were last changed.
    async fn revisions(&self) -> Attempt<Vec<Reference>> {
        let read = |broker: std::sync::Arc<warren_broker::Broker>| async move {
            Parameter::list(&broker.metadata().tree(), "/")
        };
        let parameters = self.world.operate(self.world.any_node(), read).await?;
        Ok(parameters.iter().filter(|stored| *stored.name == self.name).map(|stored| stored.mod_revision).collect())
    }

    /// Each burst ends with a message that the destination may refuse, while those before it are unconfirmed.
    async fn publish(&self) {
        let Pipeline { world, name, .. } = self;
        while world.is_publishing() {
            let burst = [OPEN, OPEN, OPEN, CLOSED].map(|key| (world.new_id(), key));
            self.sent_at.borrow_mut().extend(burst.map(|(number, _)| (number, now())));
            let exchange = format!("{name}-in");
            if let Ok(Ok(())) = timeout(2 * SETTLE, publish_at(world.any_node(), "/", &exchange, &burst)).await {
                self.confirmed.borrow_mut().extend(burst.map(|(number, _)| number));
            }
            world.sleep(200..1_000).await;
        }
    }

    /// Faults make these commands fail, which is no violation.
    async fn operate(&self) {
        let world = &self.world;
        while world.is_publishing() {
            let _ = self.allow(OPEN).await;
            world.sleep(1_000..5_000).await;
            let _ = import(world, world.any_node(), &self.definitions).await;
            let _ = self.allow(".*").await;
            world.sleep(1_000..5_000).await;
        }
    }

    async fn allow(&self, keys: &str) -> Attempt {
        restrict(&self.world, self.world.any_node(), &self.name, &format!("{}-up", self.name), keys).await
    }

    async fn rename(&self) {
        let world = &self.world;
        // Seeds with an upgrade rename nothing, since the draws below would change what they test.
        if world.plan.upgrade.is_some() {
            return;
        }

        // A queue that is declared while nodes are away has few replicas, and may not outlast the loss of one.
        let is_fragile = world.plan.may_lose_a_node() || world.plan.workloads.contains(&Workload::Operator);
        while world.phase.get() < if is_fragile { Phase::Recovery } else { Phase::Faults } {
            sleep(TICK).await;
        }
        world.sleep(0..if is_fragile { 5_000 } else { 20_000 }).await;
        let renamed = rename_cluster(world, world.any_node(), self.name.clone()).await;
        note!("the cluster is renamed to {}: {renamed:?}", self.name);
    }

    /// Consumes through a random node, and reconnects after each failure. Never returns.
    async fn consume(&self) {
        loop {
            let _ = self.consume_at(self.world.any_node()).await;
            sleep(TICK).await;
        }
    }

    async fn consume_at(&self, node: usize) -> Attempt {
        let mut consumer = subscribe(node, &format!("{}-out", self.name)).await?;
        loop {
            let (number, is_redelivery) = receive(&mut consumer).await?;
            let mut copies = self.copies.borrow_mut();
            let copies = copies.entry(number).or_default();
            *copies += usize::from(!is_redelivery);

            // Each further instance of this workload renames the cluster once more.
            let most = MAX_COPIES << (self.world.plan.instances - 1);
            if *copies > most && self.world.was_calm(node, Needs::AllNodes, self.sent_at.borrow()[&number]) {
                violation!("{}#{number} has arrived {copies} times without a fault", self.name);
            }
        }
    }

    async fn await_arrivals(&self) {
        let owed = || self.confirmed.borrow().iter().copied().find(|number| !self.copies.borrow().contains_key(number));
        let deadline = now() + DRAIN_TIMEOUT_MS;
        loop {
            // Repeat this, since a restriction whose command timed out may still take effect.
            let _ = self.allow(".*").await;
            sleep(Duration::from_secs(1)).await;
            match owed() {
                None => return,
                Some(number) if now() > deadline => return violation!("the confirmed {}#{number} is lost", self.name),
                Some(_) => {}
            }
        }
    }
}

//! One queue with random features, and the changes of its policy.

use std::rc::Rc;

use serde_json::Value;
use warren_queue_features::{Features, Kind, Overflow, Rules, Scale, Strategy};

use super::policy;
use crate::clients::Queue;
use crate::ledger::Arrival;
use crate::trace::note;
use crate::world::{Phase, World};

const SCALE: Scale = Scale { time_ms: 250, length: 4 };

/// What changes in a queue's policy during the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyChanges {
    /// Nothing, unless its workload changes it.
    Manual,
    Rules,
    /// A classic queue also changes between one copy, its default replicas and mirrors on all nodes.
    RulesAndMirrors,
}

#[derive(Debug, Clone)]
pub struct DrawnQueue {
    pub name: String,
    pub features: Features,
    /// Further arguments of its declaration.
    pub arguments: Vec<(&'static str, i64)>,
    pub arrival: Arrival,
    /// The queue that gets its dead letters.
    pub next: Option<String>,
    /// Whether it may have a TTL, a length limit or a delivery limit.
    pub may_have_limits: bool,
    pub changes: PolicyChanges,
    /// The copies that it has from its declaration on, if it is of the kind `Classic`.
    pub classic_copies: usize,
    /// Its policy keeps it in the local store, although the configuration would replicate it.
    is_kept_local: bool,
}

/// Whether a run can have such a queue anywhere on a message's way.
fn can_run(world: &World, kind: Kind) -> bool {
    match kind {
        // Nobody would declare it again if its only copy were lost.
        Kind::Classic => world.plan.classic_copies() > 1 || !world.plan.may_lose_a_node(),
        Kind::Mirrored => world.has_baseline(),
        Kind::Quorum => true,
    }
}

impl DrawnQueue {
    /// Draws its type too unless `kind` is given. A classic queue of a drawn type may be converted back and forth.
    pub fn draw(world: &World, name: &str, kind: Option<Kind>) -> Self {
        let mut rng = world.fork_rng();
        let mut features = Features::draw(&mut rng, SCALE);
        while !kind.map_or(can_run(world, features.kind), |kind| kind == features.kind) {
            features = Features::draw(&mut rng, SCALE);
        }
        features.messages.delay_ms = features.messages.delay_ms.filter(|_| world.plan.has_delays);

        let converts = kind.is_none() && features.kind != Kind::Quorum && world.one_in(2);
        let mut changes = if converts { PolicyChanges::RulesAndMirrors } else { PolicyChanges::Rules };
        if !world.plan.draws_features {
            features = Features::plain(features.kind);
            changes = PolicyChanges::Manual;
        }

        let mut queue = DrawnQueue {
            name: name.to_owned(),
            features,
            arguments: Vec::new(),
            arrival: Arrival::Published,
            next: None,
            may_have_limits: true,
            changes,
            classic_copies: world.plan.classic_copies(),
            is_kept_local: false,
        };
        if world.plan.draws_features {
            queue.draw_host(world, 4);
        }
        queue
    }

    /// Keeps one in `n` classic queues in the local store, unless a node may be lost with it.
    fn draw_host(&mut self, world: &World, n: u64) {
        self.keep_local(world, self.features.kind == Kind::Classic && !world.plan.may_lose_a_node() && world.one_in(n));
    }

    /// Sets whether its next policy asks for the local store in place of the default.
    pub fn keep_local(&mut self, world: &World, is_local: bool) {
        self.is_kept_local = is_local && world.plan.replicates_classic();
        self.classic_copies = if is_local { 1 } else { world.plan.classic_copies() };
    }

    /// Whether it is a Raft group for as long as it keeps its policy.
    pub fn is_replicated(&self) -> bool {
        self.features.kind != Kind::Classic || self.classic_copies > 1
    }

    /// Sets its policy, and starts to change that. Returns the queue, which is not declared yet.
    pub async fn prepare(&mut self, world: &Rc<World>) -> Queue {
        // A source that retries gets past a small limit only slowly, so that limit has to end with the policy.
        self.features.declared = self.without_drops(self.features.declared, self.arrival == Arrival::Published);
        self.set_policy_rules(self.features.policy);
        note!("{self:?}");

        policy::set_up(world, &self.name, self.policy_definition()).await;
        if self.changes != PolicyChanges::Manual {
            world.spawn_duty(self.clone().change_policies(Rc::clone(world)));
        }
        self.queue()
    }

    pub fn policy_definition(&self) -> Value {
        let definition = self.features.policy_definition();
        if self.is_kept_local { policy::with_one_copy(definition) } else { definition }
    }

    /// Prepares and declares it.
    pub async fn set_up(&mut self, world: &Rc<World>) -> Queue {
        let queue = self.prepare(world).await;
        queue.set_up(world).await;
        queue
    }

    /// The queue as its clients know it, once it is prepared.
    pub fn queue(&self) -> Queue {
        let queue = Queue::with_features(&self.name, &self.features, self.next.as_deref());
        self.arguments.iter().fold(queue, |queue, (name, value)| queue.with(name, *value))
    }

    /// How its dead letters come into the next queue.
    pub fn departure(&self) -> Arrival {
        if self.features.strategy == Some(Strategy::AtMostOnce) { Arrival::AtMostOnce } else { Arrival::Retried }
    }

    /// Whether a message that it has refused is in no queue.
    pub fn refusal_is_final(&self) -> bool {
        let stays_replicated = self.is_replicated() && self.changes != PolicyChanges::RulesAndMirrors;
        stays_replicated && self.features.overflow != Overflow::RejectPublishDlx
    }

    /// Draws the rules of its next policy.
    pub fn draw_policy(&mut self, world: &World) {
        self.set_policy_rules(Rules::draw(&mut world.fork_rng(), self.features.kind, SCALE));
    }

    fn set_policy_rules(&mut self, rules: Rules) {
        self.features.policy = self.without_drops(rules, self.arrival != Arrival::AtMostOnce);
    }

    /// Takes out the rules by which a message would vanish unseen.
    fn without_drops(&self, mut rules: Rules, may_refuse: bool) -> Rules {
        let may_remove = self.may_have_limits && self.next.is_some();
        let may_be_full = match self.features.overflow {
            Overflow::RejectPublish => self.may_have_limits && may_refuse,
            Overflow::DropHead | Overflow::RejectPublishDlx => may_remove,
        };

        if !may_be_full {
            rules.max_length = None;
            rules.max_length_bytes = None;
        }
        if !may_remove {
            rules.message_ttl_ms = None;
            rules.delivery_limit = None;
        }
        rules
    }

    async fn change_policies(mut self, world: Rc<World>) {
        while world.phase.get() <= Phase::Faults {
            world.sleep(500..6_000).await;
            let kind = world.pick(&[Kind::Classic, Kind::Mirrored]);
            if self.changes == PolicyChanges::RulesAndMirrors && can_run(&world, kind) {
                self.features.kind = kind;
                self.draw_host(&world, 2);
            }
            self.draw_policy(&world);
            if let Err(error) = policy::set(&world, &self.name, self.policy_definition()).await {
                note!("{} may have kept its policy: {error}", self.name);
            }
        }

        self.features.policy = Rules::default();
        while policy::set(&world, &self.name, self.policy_definition()).await.is_err() {
            world.sleep(200..1_000).await;
        }
    }
}

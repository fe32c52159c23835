//! What clients and operators do. Each workload declares what it needs, and then starts tasks that last through the
//! faults.

mod bindings;
mod channel_order;
pub mod commits;
pub mod deferrals;
mod fan_out;
pub mod gates;
pub mod hoard;
mod job_queues;
mod limits;
mod mirroring;
mod mqtt;
mod operator;
mod pipelines;
mod queue_actions;
mod queues;
mod streams;
mod teardown;
mod unconfirmed;
mod users;

use std::rc::Rc;

use warren_queue_features::Kind;

use crate::health::Needs;
use crate::world::World;
use gates::Place;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Up to three queues of any types, with no feature fixed.
    Features,
    /// Messages without confirms, in each plan that has only pauses.
    Unconfirmed,
    ChannelOrder,
    /// A queue is deleted while it has dead letters under way.
    Teardown,
    Quorum,
    Classic,
    /// A queue is deleted and declared again while messages flow.
    Redeclare,
    Stream,
    DeadLetters,
    /// A shovel between drawn queues, and another that feeds a federation link amid imports, refusals and a rename.
    Shovel,
    Bindings,
    Users,
    /// Policies, leaders and members change, nodes are drained, and the run ends with a forced recovery.
    Operator,
    MqttSessions,
    MqttRetained,
    MqttWills,
    Delays,
    Deduplication,
    Groups,
    Mirrored,
    /// A classic queue gains and loses its mirrors, and may become a quorum queue.
    Conversion,
    Redrive,
    /// A queue is paused and resumed.
    Resume,
    /// Fair groups, a delivery rate, schedule ids and `reject-publish-dlx`.
    JobQueues,
    /// Two stages of transactional workers. It is not in [`Workload::ALL`], whose length decides every seed's plan.
    AtomicCommits,
    /// A worker defers messages under tokens and claims them. It is not in [`Workload::ALL`] either.
    Deferrals,
    /// A backlog fills [small disks](crate::disks). Only plans with such disks have it.
    Hoard,
    /// Fast and slow queues share large bodies, some of which get damaged. It is not in [`Workload::ALL`].
    FanOut,
}

impl Workload {
    /// As many as `make test-all` runs seeds. One is listed twice.
    pub const ALL: &[Workload] = &[
        Workload::Features,
        Workload::Quorum,
        Workload::Classic,
        Workload::Redeclare,
        Workload::Stream,
        Workload::DeadLetters,
        Workload::DeadLetters,
        Workload::Shovel,
        Workload::Bindings,
        Workload::Users,
        Workload::Operator,
        Workload::MqttSessions,
        Workload::MqttRetained,
        Workload::MqttWills,
        Workload::Delays,
        Workload::Deduplication,
        Workload::Groups,
        Workload::Mirrored,
        Workload::Conversion,
        Workload::Redrive,
        Workload::Resume,
        Workload::ChannelOrder,
        Workload::Teardown,
        Workload::JobQueues,
    ];
}

/// Returns once all workloads of the plan are set up.
pub async fn start(world: Rc<World>) {
    let world = &world;
    let instances = |workload: &Workload| {
        // These use fixed names, or would undo each other's work.
        let is_single = matches!(
            workload,
            Workload::Bindings | Workload::Users | Workload::Operator | Workload::MqttRetained | Workload::MqttWills
        );
        std::iter::repeat_n(*workload, if is_single { 1 } else { world.plan.instances })
    };
    for (number, workload) in world.plan.workloads.iter().flat_map(instances).enumerate() {
        let name = &format!("{workload:?}{number}").to_lowercase();
        match workload {
            Workload::Features => queues::start_features(world, name).await,
            Workload::Unconfirmed => unconfirmed::start(world, name).await,
            Workload::ChannelOrder => channel_order::start(world, name).await,
            Workload::Teardown => teardown::start(world, name).await,
            Workload::Quorum => queues::start(world, name, Kind::Quorum).await,
            Workload::Classic => queues::start(world, name, Kind::Classic).await,
            Workload::Redeclare => queues::start_redeclared(world, name).await,
            Workload::Stream => streams::start(world, name).await,
            Workload::DeadLetters => pipelines::start_dead_letters(world, name).await,
            Workload::Shovel => {
                pipelines::start_shovel(world, name).await;
                crate::forwarding::workload::start(world, name).await;
            }
            Workload::Bindings => bindings::start(world, name).await,
            Workload::Users => world.spawn_duty(users::run(Rc::clone(world))),
            Workload::Operator => {
                limits::start(world).await;
                world.spawn_duty(operator::run(Rc::clone(world)));
                world.spawn_duty(crate::careless::run(Rc::clone(world)));
            }
            Workload::MqttSessions => mqtt::start_sessions(world, name).await,
            Workload::MqttRetained => mqtt::start_retained(world, name),
            Workload::MqttWills => mqtt::start_wills(world, name).await,
            Workload::Delays => gates::start_delays(world, name, Place::any(world)).await,
            Workload::Deduplication => gates::start_deduplication(world, name, Place::any(world)).await,
            Workload::Redrive => queue_actions::start_redrive(world, name).await,
            Workload::Resume => queue_actions::start_resume(world, name).await,
            Workload::Mirrored => mirroring::start_mirrored(world, name).await,
            Workload::Conversion => mirroring::start_conversion(world, name).await,
            Workload::Groups => gates::start_groups(world, name).await,
            Workload::AtomicCommits => commits::start(world, name).await,
            Workload::Hoard => hoard::start(world, name).await,
            Workload::FanOut => fan_out::start(world, name).await,
            Workload::Deferrals => deferrals::start(world, name),
            Workload::JobQueues if world.has_baseline() => job_queues::start(world, name).await,
            // The guarantees of job queues apply only with `khepri_db`.
            Workload::JobQueues => queues::start_features(world, name).await,
        }
    }
    if let Some(upgrade) = world.plan.upgrade.filter(|_| !world.plan.stays_on_legacy_store) {
        world.spawn_duty(operator::enable_flags(Rc::clone(world), upgrade.flags()));
    }
    if world.plan.strikes_conversion {
        tokio::task::spawn_local(crate::conversions::strike(Rc::clone(world)));
    }
}

/// What the clients of a queue with so many members need.
fn needs(world: &World, members: usize) -> Needs {
    let is_everywhere = members == world.plan.nodes && !world.plan.workloads.contains(&Workload::Operator);
    if is_everywhere { Needs::Majority } else { Needs::AllNodes }
}

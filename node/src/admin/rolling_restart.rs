//! A node's part in `rolling_restart`: the plan, and its own restart.
//!
//! The command line talks to one node, which forwards each step to the member that it is for. No node keeps any state
//! of the operation, and a member drains and restarts by itself. So the command may end at any moment.
//!
//! The two ends are of different releases during an upgrade: names and fields only get added.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use warren_broker::Broker;
use warren_broker::secret_rotation::{self, Fingerprints};
use warren_management::health::{self, Affected, Health, Pauses};
use warren_management::history::Operation;
use warren_management::maintenance::{self, BlockedClients};
use warren_management::peer_commands::{PeerCommand, plain};
use warren_management::wire::Request;
use warren_management::{Process, Progress, Result, Transition, peers};
use warren_proto::ids::NodeId;

use super::response::{CommandResult, reply};
use super::state::NodeState;
use super::{OPERATOR, next_release, operation_timeout, unavailable};
use crate::server::app;
use crate::server::check::{self, NextBoot};

/// Checks the cluster and all nodes, and replies with a [`Plan`].
pub const PLAN: &str = "plan_rolling_restart";
/// Checks one node, and replies with its [`Member`].
pub const CHECK: PeerCommand<(), Member> = plain("local_restart_check");
/// Advances the restart of the node `member` from the process `boot`, and replies with a [`Stage`].
pub const STEP: &str = "restart_step";
/// Relays a [`STEP`] and its reply unread, since both ends may be newer than this node.
const RELAY_STEP: PeerCommand<Map<String, Value>, Value> =
    PeerCommand::new(STEP, |args| Request { args: Map::clone(args), ..Request::default() });
/// The argument of [`STEP`] that lists the resources for which the member had an alarm before its restart.
pub const KNOWN_ALARMS: &str = "known-alarms";
/// The option that accepts the pause of groups without a spare voter.
pub const ACCEPT_PAUSE: &str = "accept-pause";

/// Longer than the installed binary may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(80);
/// How long a check waits for URIs to be encrypted again, which follows the restart that brought a new secret.
const ENCRYPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Queues that one list names. The others are only counted.
const MAX_NAMED: usize = 20;

/// Tells this program from the next one, which has the same process id.
static BOOT: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8));

/// A rolling restart that can begin.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// In the order of their restarts.
    pub members: Vec<Member>,
    /// What will pause or be lost.
    pub warnings: Vec<String>,
}

/// A node that has passed its check.
#[derive(Debug, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    /// Identifies the program that runs now, so that a repeated step restarts it only once.
    pub boot: u64,
    /// The release that runs now.
    pub version: String,
    /// The path of the installed binary.
    pub binary: String,
    pub next: NextBoot,
    secrets: Fingerprints,
    warnings: Vec<String>,
}

/// How far a node's restart is.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// These groups cannot do without the node yet.
    Waiting(Vec<String>),
    /// The node's files have changed since the plan so that it would not boot, the legacy tables have diverged, or
    /// the node holds the only copy of some publishes.
    Refused(String),
    /// It drains, stops or boots.
    Restarting,
    /// The node is back, with new alarms for these resources.
    Alarmed(Vec<String>),
    /// It is back, and its replicas of these groups are behind.
    CatchingUp(Vec<String>),
    /// It is back, and up to date.
    Done,
}

/// Serves [`PLAN`].
pub async fn plan(state: &NodeState, request: &Request) -> Result<Plan> {
    let broker = state.broker()?;
    let health = survey(state).await?;
    refuse_if_any(divergence(&health).as_slice())?;
    refuse_if_any(&health.nodes_out_of_service())?;

    // This node goes last, so that it can still report on another that does not return.
    let mut names: Vec<String> = broker.metadata().nodes().iter().map(|node| node.name.to_string()).collect();
    names.sort_by_key(|name| (name == broker.name(), name.clone()));
    let mut members = Vec::new();
    let mut problems = Vec::new();
    for name in names {
        let checked = if name == broker.name() {
            check(state).await
        } else {
            let node = NodeId::of_name(&name);
            peers::forward(broker, node, CHECK, &(), CHECK_TIMEOUT, &Progress::default()).await
        };
        match checked {
            Ok(member) => members.push(member),
            Err(error) => problems.push(format!("node {name}: {}", error.message)),
        }
    }
    problems.extend(secret_mismatch(&members));

    let fragile = health.without_spare_voter();
    let mut warnings = describe(&fragile, |group| format!("{} has no spare voter, and pauses", group.readable_name));
    if !fragile.is_empty() && !request.flag(ACCEPT_PAUSE) {
        problems.append(&mut warnings);
        let too_old = health.nodes_blocked_on_version();
        if too_old.is_empty() {
            problems.push(format!("A spare voter takes three running replicas. Add some, or use --{ACCEPT_PAUSE}."));
        }
        problems.extend(too_old);
    }
    refuse_if_any(&problems)?;

    warnings.extend(members.iter().flat_map(|member| member.warnings.clone()));
    Ok(Plan { members, warnings })
}

/// The refusal to restart while the legacy tables have diverged. A node that is alone on its side would lose its tables
/// in a restart.
fn divergence(health: &Health) -> Option<String> {
    health.divergence().map(|finding| health::divergence_refusal(&finding.reason))
}

fn refuse_if_any(problems: &[String]) -> Result<()> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(unavailable(format!("{}\nNo node was restarted.", problems.join("\n"))))
}

/// A restarted node must reach each later one, both before and after that one's restart.
fn secret_mismatch(members: &[Member]) -> Option<String> {
    members.iter().enumerate().find_map(|(index, member)| {
        let reaches = |other: Option<Fingerprints>| member.next.secrets.zip(other).is_some_and(|(a, b)| a.overlaps(b));
        let mut later = members.iter().skip(index + 1);
        let other = later.find(|other| !reaches(Some(other.secrets)) || !reaches(other.next.secrets))?;
        Some(format!(
            "nodes {} and {} would have no secret in common during or after the restart. To change the secret, give \
             every node the new one, the old one in .erlang.cookie.previous, and peer.accept_previous_secret = true.",
            member.name, other.name
        ))
    })
}

/// Serves [`CHECK`].
pub async fn check(state: &NodeState) -> Result<Member> {
    let broker = state.broker()?;
    let binary = app::INSTALLED.display().to_string();
    let next = check::run_installed().await.map_err(|error| unavailable(format!("{binary} {error}")))?;
    next_release::check(broker, &next)?;

    let directories = check::directories(&state.configuration);
    if let Some((old, new)) = directories.iter().zip(&next.directories).find(|(old, new)| old != new) {
        return Err(unavailable(format!("it would use {new}, but its data is in {old}: stop it to move the data")));
    }
    check_uris(broker, next.uri_secrets).await?;

    Ok(Member {
        name: broker.name().to_owned(),
        boot: *BOOT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        binary,
        warnings: [unreplicated(broker), next.warnings.clone()].concat(),
        next,
        secrets: broker.config().secret_fingerprints(),
    })
}

/// Fails if the node could no longer decrypt the stored URIs.
async fn check_uris(broker: &Broker, next: Option<Fingerprints>) -> Result<()> {
    let deadline = Instant::now() + ENCRYPTION_TIMEOUT;
    while secret_rotation::would_lose_uris(broker, next) {
        if broker.config().previous_secret.is_none() || Instant::now() >= deadline {
            return Err(unavailable(
                "its secrets would not decrypt the stored URIs of shovels, upstreams or the standby. Restart once with \
                 the new secret in .erlang.cookie and the old one in .erlang.cookie.previous.",
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Warns of what the restart does to the queues that only this node has.
fn unreplicated(broker: &Broker) -> Vec<String> {
    let view = broker.metadata().projections().load();
    let is_durable = |queue: &Affected| {
        let target = queue.virtual_host.as_ref().and_then(|vhost| view.queue(vhost, &queue.name));
        target.is_none_or(|target| target.record().durable)
    };

    let queues = health::unreplicated_queues(broker);
    let mut warnings = describe(&queues, |queue| {
        let effect = match is_durable(queue) {
            true => "pauses",
            false => "is transient, so it is deleted with its messages",
        };
        format!("{} is only on {}: it {effect}", queue.readable_name, broker.name())
    });
    // A lone node has no peer through which messages could arrive during its restart.
    if queues.iter().any(is_durable) && view.nodes().count() > 1 {
        warnings.push(format!("while the durable classic queues of {} pause, {}", broker.name(), new_messages(broker)));
    }
    warnings
}

/// What happens to the messages that other nodes route to this node's durable classic queues during its restart.
fn new_messages(broker: &Broker) -> String {
    let at_risk = "publishes without confirms, and at-most-once dead letters,";
    format!(
        "publishes with confirms are rejected (STOMP and MQTT 3 publishers wait); {at_risk} wait for up to {} seconds \
         (net_ticktime), and are dropped after that",
        broker.config().net_ticktime.as_secs()
    )
}

/// Serves [`STEP`].
pub async fn step(state: &NodeState, request: &Request) -> CommandResult {
    let broker = state.broker()?;
    let node = NodeId::of_name(request.text("member")?);
    if node == broker.me() {
        return reply(advance(state, request).await);
    }
    reply(
        peers::forward(broker, node, RELAY_STEP, &request.args, operation_timeout(request), &Progress::default()).await,
    )
}

async fn advance(state: &NodeState, request: &Request) -> Result<Stage> {
    let broker = state.broker()?;
    if !state.is_ready() || state.is_ending() {
        return Ok(Stage::Restarting);
    }
    if request.integer("boot")? != *BOOT {
        let alarms = new_alarms(broker, request);
        if !alarms.is_empty() {
            return Ok(Stage::Alarmed(alarms));
        }
        let behind = survey(state).await?.behind_on(broker.me());
        return Ok(if behind.is_empty() { Stage::Done } else { Stage::CatchingUp(names(&behind)) });
    }

    // Check the files again, since the wait may have been long. The cluster can change during that check, so ask once
    // more afterwards whether this node may stop.
    if let Some(waiting) = claim_turn(state, request).await? {
        return Ok(waiting);
    }
    let checked = async {
        check(state).await?;
        maintenance::await_publishes(broker, BlockedClients::of(request), "A restart would lose them").await
    };
    if let Err(error) = checked.await {
        broker.maintenance().withdraw_stop();
        return Ok(Stage::Refused(error.message));
    }
    if let Some(waiting) = claim_turn(state, request).await? {
        return Ok(waiting);
    }

    // Leave the drain to the server's main task. This handler is cancelled if the command line disconnects.
    if !state.is_ending() {
        Operation::new("rolling_restart", OPERATOR.name())
            .with(ACCEPT_PAUSE, request.flag(ACCEPT_PAUSE))
            .record(broker);
        state.request(Transition::Upgrade);
    }
    Ok(Stage::Restarting)
}

/// This node's alarms that are not among the request's [`KNOWN_ALARMS`].
fn new_alarms(broker: &Broker, request: &Request) -> Vec<String> {
    let Some(known) = request.args.get(KNOWN_ALARMS).and_then(Value::as_array) else { return Vec::new() };
    let own = broker.alarms().own().iter().map(|resource| resource.name());
    own.filter(|name| known.iter().all(|old| old != name)).map(str::to_owned).collect()
}

/// `None` if the node may stop. The announcement makes it take turns with stop hooks and other rolling restarts.
async fn claim_turn(state: &NodeState, request: &Request) -> Result<Option<Stage>> {
    let broker = state.broker()?;
    broker.maintenance().announce_stop();

    let pauses = if request.flag(ACCEPT_PAUSE) { Pauses::Accepted } else { Pauses::Refused };
    let health = survey(state).await?;
    if let Some(refusal) = divergence(&health) {
        broker.maintenance().withdraw_stop();
        return Ok(Some(Stage::Refused(refusal)));
    }
    let blocking = health.blocking_restart(broker.me(), pauses);
    Ok((!blocking.is_empty()).then(|| Stage::Waiting(names(&blocking))))
}

async fn survey(state: &NodeState) -> Result<Health> {
    let mut health = Health::survey(state).await?;
    if state.broker()?.metadata().host().is_none() {
        health.ignore_metadata();
    }
    Ok(health)
}

fn names(groups: &[Affected]) -> Vec<String> {
    describe(groups, |group| group.readable_name.clone())
}

fn describe(groups: &[Affected], line: impl Fn(&Affected) -> String) -> Vec<String> {
    let more = (groups.len() > MAX_NAMED).then(|| format!("and {} more queues", groups.len() - MAX_NAMED));
    groups.iter().take(MAX_NAMED).map(line).chain(more).collect()
}

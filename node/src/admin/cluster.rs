//! Commands for cluster membership, feature flags and definitions.

use std::sync::Arc;

use serde_json::json;
use warren_backup::StoppedNode;
use warren_broker::Broker;
use warren_broker::changes::{Plan, Refusal, Remedy, Tense};
use warren_broker::definitions::{Document, ImportOptions};
use warren_broker::membership::formation::Peer;
use warren_management::feature_flags::{self, Selection};
use warren_management::forget::{self, Forgotten, LastReplica};
use warren_management::lifecycle::Expected;
use warren_management::wire::Request;
use warren_management::{App, Code, Error, Process, Progress, Result, definitions, lifecycle, migration, plans};

use super::response::{CommandResult, Response, done, planned, reply, rows, rows_with_warnings, text, to_row, value};
use super::state::{NodeState, address};
use super::{OPERATOR, invalid, operation_timeout};
use crate::boot::definitions::hash;
use crate::config::settings::{NodeName, PEER_PORT};

const ALREADY_MEMBER: &str = "already_member: the node is already a member of this cluster";

/// The cluster's status, with RabbitMQ's list of RAM nodes. Warren has no such nodes.
pub async fn status(state: &NodeState) -> CommandResult {
    let mut status = to_row(warren_management::cluster::status(state).await?)?;
    status.insert("ram_nodes".to_owned(), json!([]));
    value(status)
}

pub async fn join(state: &NodeState, request: &Request) -> CommandResult {
    let member = parse_peer(state, request.text("member")?)?;
    let timeout = state.configuration.settings.metadata.limits.timeout;
    // Ask the other node first, so that the queues are counted just before they are deleted.
    if !lifecycle::would_join(state, &member).await? {
        return text(ALREADY_MEMBER);
    }
    let deletion = plan_own_deletion(state).await;
    check_join(deletion.as_ref(), state, request)?;

    match lifecycle::join_cluster(state, OPERATOR, &member, timeout).await? {
        Some(expected) => value(Expected { warnings: name_deleted(deletion.as_ref(), Tense::Past), ..expected }),
        None => text(ALREADY_MEMBER),
    }
}

/// `join_cluster --dry-run`.
pub async fn plan_join(state: &NodeState, request: &Request) -> CommandResult {
    if !lifecycle::would_join(state, &parse_peer(state, request.text("member")?)?).await? {
        return value(json!({"warnings": [ALREADY_MEMBER]}));
    }
    let deletion = plan_own_deletion(state).await;
    let mut warnings = name_deleted(deletion.as_ref(), Tense::Conditional);
    warnings
        .push(format!("the users, policies and other definitions of {} would be deleted", state.configuration.node));
    planned(json!({"warnings": warnings}), check_join(deletion.as_ref(), state, request).err())
}

fn check_join(deletion: Option<&Plan>, state: &NodeState, request: &Request) -> Result<()> {
    let command = format!("warren ctl -n {} join_cluster {}", state.configuration.node, request.text("member")?);
    check_own_deletion(deletion, request, &command)
}

/// Refuses to delete durable queues, or data that cannot be read, without `--force`.
fn check_own_deletion(deletion: Option<&Plan>, request: &Request, command: &str) -> Result<()> {
    match deletion {
        Some(plan) => plans::check(plan, request.flag("force"), command),
        None if request.flag("force") => Ok(()),
        None => {
            let refusal = Refusal { reasons: name_deleted(None, Tense::Conditional), remedy: Some(Remedy::Force) };
            Err(Error::refused(&refusal, command))
        }
    }
}

pub async fn reset(state: &NodeState, request: &Request) -> CommandResult {
    let deletion = plan_own_deletion(state).await;
    let command = format!("warren ctl -n {} reset", state.configuration.node);
    // A running node is told to stop its app, since `--force` would not help it.
    if state.app == App::Stopped {
        check_own_deletion(deletion.as_ref(), request, &command)?;
    }

    let reset = lifecycle::reset(state, OPERATOR, last_replica(request), operation_timeout(request)).await;
    let mut expected = reset.map_err(|error| error.naming_command(&command))?;
    expected.warnings.extend(name_deleted(deletion.as_ref(), Tense::Past));
    value(expected)
}

/// The plan that deletes this node's data, or `None` if that cannot be read. It is empty for a node with peers: they name
/// its queues as they remove it.
async fn plan_own_deletion(state: &NodeState) -> Option<Plan> {
    if !lifecycle::known_peers(state).is_empty() {
        return Some(Plan::default());
    }
    if let Ok(broker) = state.broker() {
        let queues = broker.metadata().queues().into_iter().map(|queue| queue.record.clone());
        return Some(broker.plan_deletion(queues.filter(forget::is_lasting).collect()).await);
    }
    if !state.identity.has_databases {
        return Some(Plan::default());
    }

    let data = state.data();
    let queues_data = state.configuration.settings.queues_dir(&state.configuration.node, &data);
    let stopped = warren_env::blocking::spawn(move || StoppedNode::read(&data, &queues_data)).await.ok()?.ok()?;
    Some(forget::deletion_of(stopped.queues.iter()))
}

fn name_deleted(deletion: Option<&Plan>, tense: Tense) -> Vec<String> {
    let verb = if tense == Tense::Past { "were" } else { "would be" };
    let unknown = || vec![format!("all queues of the node {verb} deleted; their names could not be read")];
    deletion.map_or_else(unknown, |plan| forget::name_deleted(plan, tense))
}

/// A node as an operator names it: `name`, `name@host`, or `name@host:port` where its peer port is not the usual one.
fn parse_peer(state: &NodeState, text: &str) -> Result<Peer> {
    let own = &state.configuration.node;
    let (name, port) = match text.rsplit_once(':').map(|(name, port)| (name, port.parse::<u16>())) {
        Some((name, Ok(port))) => (name, Some(port)),
        _ => (text, None),
    };
    let name = NodeName::parse(name, own.host()).map_err(|error| invalid(error.to_string()))?;
    let known = || {
        let seeds = &state.configuration.settings.cluster.seeds;
        let seed = seeds.iter().find(|seed| seed.node == name).map(|seed| address(name.host(), seed.port));
        let saved = || {
            lifecycle::known_peers(state).into_iter().find(|peer| peer.name == name.as_str()).map(|peer| peer.address)
        };
        seed.or_else(saved)
    };
    let address = match port {
        Some(port) => address(name.host(), port),
        None => known().unwrap_or_else(|| address(name.host(), PEER_PORT)),
    };
    Ok(Peer { name: name.to_string(), address })
}

pub async fn forget(state: &NodeState, request: &Request, progress: &Progress) -> CommandResult {
    let broker = state.broker()?;
    let name = member(state, request)?;
    let last = last_replica(request);
    // A request without a node name was forwarded by a peer. The command line always sends a name.
    if request.node.is_empty() {
        return reply(forget::forwarded(broker, name.as_str(), last, progress).await);
    }

    let Forgotten { warnings, result } =
        forget::forget(broker, OPERATOR, name.as_str(), last, operation_timeout(request), progress).await?;
    match result {
        Ok(()) => value(json!({"warnings": warnings})),
        Err(error) => Err(Error { message: [vec![error.message], warnings].concat().join("\n"), ..error }),
    }
}

/// `forget_cluster_node --dry-run`.
pub async fn plan_forget(state: &NodeState, request: &Request) -> CommandResult {
    let name = member(state, request)?;
    let Forgotten { warnings, result } =
        forget::plan(state.broker()?, OPERATOR, name.as_str(), last_replica(request)).await?;
    planned(json!({"warnings": warnings}), result.err())
}

fn last_replica(request: &Request) -> LastReplica {
    if request.flag(forget::RESETS) || request.flag("force") { LastReplica::Delete } else { LastReplica::Refuse }
}

pub(super) fn member(state: &NodeState, request: &Request) -> Result<NodeName> {
    NodeName::parse(request.text("member")?, state.configuration.node.host())
        .map_err(|error| invalid(error.to_string()))
}

/// Begins or prolongs this node's vote for its own removal.
pub fn vote(state: &NodeState, request: &Request) -> CommandResult {
    let cluster = state.identity.cluster.as_ref().map(|cluster| cluster.id);
    if state.app != App::Stopped || cluster != Some(request.integer("cluster")?) || !state.identity.has_databases {
        return Err(Error::new(Code::WrongState, "this node is not a member whose app is stopped"));
    }
    state.vote_requested.notify_one();
    done()
}

/// `discover_peers`: the nodes that a blank node with this configuration would ask.
pub async fn discover_peers(state: &NodeState) -> CommandResult {
    let settings = &state.configuration.settings;
    let failed = |error| Error::new(Code::Unavailable, format!("peer discovery failed: {error}"));
    let names: Vec<String> = match crate::boot::peer_lookup::look_up(state).await.map_err(failed)? {
        Some(found) => found.into_iter().map(|peer| peer.name).collect(),
        None => settings.cluster.seeds.iter().chain(&settings.cluster.pods).map(|seed| seed.node.to_string()).collect(),
    };
    let text = match names.is_empty() {
        true => "No peers discovered".to_owned(),
        false => names.join("\n"),
    };
    Ok(Response::Value(json!({"text": text, "peers": names})))
}

/// The flags that `enable_feature_flag` names.
fn flags(request: &Request) -> Result<Selection<'_>> {
    match (request.text("name")?, request.flag("opt-in") || request.flag("experimental")) {
        ("all", true) => Err(invalid(
            "`--opt-in` (aliased as `--experimental`) flag is not allowed when enabling all feature flags. \
             Use --opt-in with a specific feature flag name if you want to enable an experimental feature flag",
        )),
        ("all", false) => Ok(Selection::AllStable),
        (name, true) => Ok(Selection::OptIn(name)),
        (name, false) => Ok(Selection::Stable(name)),
    }
}

/// `enable_feature_flag`.
pub async fn enable_flags(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    let enable = feature_flags::enable(broker, OPERATOR, flags(request)?);
    value(json!({"warnings": migration::with_progress(broker, progress, enable).await?}))
}

/// `list_deprecated_features`.
pub async fn deprecated_features(broker: &Broker, request: &Request) -> CommandResult {
    if request.flag("used") {
        rows(feature_flags::deprecated_in_use(broker).await)
    } else {
        rows(feature_flags::deprecated(broker).await)
    }
}

/// `enable_feature_flag --dry-run`.
pub async fn plan_flags(state: &NodeState, request: &Request) -> CommandResult {
    let broker = state.broker()?;
    let selection = flags(request)?;
    let steps = feature_flags::plan(broker, selection).await?;
    rows_with_warnings(steps, feature_flags::planned_warnings(broker, selection).await)
}

pub async fn import_definitions(state: &NodeState, request: &Request, progress: &Progress) -> CommandResult {
    let document = parse_definitions(state, request).await?;
    reply(definitions::import(state.broker()?, OPERATOR, document, import_options(request), progress).await)
}

/// `import_definitions --dry-run`.
pub async fn plan_import(state: &NodeState, request: &Request) -> CommandResult {
    let document = parse_definitions(state, request).await?;
    let plan = definitions::plan(state.broker()?, OPERATOR, document, import_options(request)).await?;
    planned(json!(plan), plan.report.refusal)
}

fn import_options(request: &Request) -> ImportOptions {
    ImportOptions {
        is_forced: request.flag("force"),
        allows_skips: request.flag("allow-skips"),
        updates_arguments: request.flag("update-arguments"),
    }
}

/// The request's document, and its hash if an unchanged one is to be skipped.
async fn parse_definitions(state: &NodeState, request: &Request) -> Result<(Document, Option<String>)> {
    let text = request.text("document")?.to_owned();
    let skip = request.flag("skip-if-unchanged");
    let algorithm = state.configuration.settings.definitions.hash;
    let parsed = warren_env::blocking::spawn(move || {
        let hash = skip.then(|| hash(text.as_bytes(), algorithm));
        (hash, Document::parse(text.as_bytes()))
    });
    let (hash, document) = parsed.await.map_err(Error::internal)?;
    Ok((document.map_err(|fault| invalid(fault.to_string()))?, hash))
}

//! A rolling upgrade: a minority of the nodes goes to the new program and back, then all go and the majority goes back. In the
//! end all go for good, and feature flags are enabled.
//!
//! It uses only commands and AMQP, so the old program may be a release build. [`check`] judges the steps.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use lapin::types::{AMQPValue, FieldTable};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::action::{Action, Seen};
use super::field::{Field, Stop};
use super::service::{COMMAND_LIMIT, ask, restart};
use crate::check::upgrade::{self as check, FLAG, Stage, Step};
use crate::client::amqp::{Session, SessionError};
use crate::cluster::Node;
use crate::host::NodeIndex;

/// How long clients work with each mix of versions.
const MIXED_VERSIONS_DURATION: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Keeps quorum queues at the newest machine version of the old program.
const VERSION_LIMIT: &str = "quorum_queue.machine_version_limit = 3\n";

/// Whether a node's configuration lets the old program take over again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rollback {
    Possible,
    RuledOut,
}

#[derive(Debug, Clone, Copy)]
enum Request {
    Enable(&'static str),
    /// Declares an exchange of this type.
    Exchange(&'static str),
    /// Sets a policy with this definition, for no queue.
    Policy(&'static str),
}

/// What the old program lacks. A delayed exchange also needs the new machine version.
const NEW_FEATURES: [Request; 5] = [
    Request::Exchange("x-recent-history"),
    Request::Exchange("x-delayed-message"),
    Request::Policy(r#"{"protected-from-deletion": true}"#),
    Request::Policy(r#"{"ha-mode": "all"}"#),
    Request::Enable(FLAG),
];

/// Runs to its end even if that is after the time limit: only new nodes can show their state to the recovery gate.
pub(super) async fn upgrade(action: &mut Action, order: &[NodeIndex]) -> Result<(), Stop> {
    let field = action.field.clone();
    let (options, nodes) = (&field.context.options, field.members(order));
    let new = options.bin.canonicalize()?;
    let old = options.old_bin.as_ref().ok_or_else(|| Stop::Broken("no older program".to_owned()))?.canonicalize()?;
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let (most, last) = nodes.split_at(nodes.len() - 1);
    action.started(&nodes, Seen::well())?;

    replace(&field, minority, &new, Rollback::Possible).await?;
    serve_mixed(&field, minority).await;
    replace(&field, minority, &old, Rollback::Possible).await?;

    // Only with no old node left is it the limit that holds the queues back. Without it, they would now lose their quorum.
    replace(&field, &nodes, &new, Rollback::Possible).await?;
    sleep(MIXED_VERSIONS_DURATION).await;
    replace(&field, majority, &old, Rollback::Possible).await?;

    replace(&field, most, &new, Rollback::RuledOut).await?;
    serve_mixed(&field, most).await;
    replace(&field, last, &new, Rollback::RuledOut).await?;
    request(&field, Stage::Upgraded, last, &[Request::Enable("all")]).await;
    request(&field, Stage::Upgraded, &nodes, &NEW_FEATURES).await;
    action.stopped(Seen::well())?;
    sleep(options.time_limit() - options.faults_limit()).await;
    Ok(())
}

/// Asks the `upgraded` nodes for what they have to refuse, and lets the clients work.
async fn serve_mixed(field: &Field, upgraded: &[NodeIndex]) {
    request(field, Stage::Mixed, upgraded, &NEW_FEATURES).await;
    sleep(MIXED_VERSIONS_DURATION).await;
}

/// Adds the limit to a node's configuration, or takes it out. That counts from the next start on.
fn configure(node: &Node, rollback: Rollback) -> io::Result<()> {
    let path = node.directory().join("warren.conf");
    let mut text = fs::read_to_string(&path)?.replace(VERSION_LIMIT, "");
    if rollback == Rollback::Possible {
        text.insert_str(0, VERSION_LIMIT);
    }
    fs::write(path, text)
}

async fn replace(field: &Field, nodes: &[NodeIndex], binary: &Path, rollback: Rollback) -> Result<(), Stop> {
    for &node in nodes {
        let _held = loop {
            match field.take_one(node) {
                Ok(held) => break held,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        // Times out with two nodes, or beside another fault.
        let _ = ask(field.node(node), "upgrade", &["await_online_quorum_plus_one"]).await;
        configure(field.node(node), rollback)?;
        let error = restart(field, node, Some(binary)).await?;
        let step = Step { stage: Stage::Restart, node, what: binary.display().to_string(), error };
        field.context.note(check::WORD, json!(step));
    }
    Ok(())
}

/// Makes each request of each node. An unexpected error is retried only if another nemesis can have caused it.
async fn request(field: &Field, stage: Stage, nodes: &[NodeIndex], requests: &[Request]) {
    let is_alone = field.context.options.nemesis.len() == 1;
    for &node in nodes {
        for &request in requests {
            let deadline = Instant::now() + COMMAND_LIMIT;
            let step = loop {
                let error = send(field.node(node), request).await.err().map(|error| error.to_string());
                let step = Step { stage, node, what: format!("{request:?}"), error };
                if is_alone || step.error.is_none() || step.is_right() || Instant::now() > deadline {
                    break step;
                }
                sleep(RETRY_DELAY).await;
            };
            field.context.note(check::WORD, json!(step));
        }
    }
}

/// Why a node did not carry out a [`Request`].
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{output}")]
    CommandFailed { output: String },
    #[error(transparent)]
    Session(#[from] SessionError),
}

async fn send(node: &Node, request: Request) -> Result<(), RequestError> {
    let (code, reply) = match request {
        Request::Enable(flag) => ask(node, "ctl", &["enable_feature_flag", flag]).await,
        Request::Policy(definition) => ask(node, "ctl", &["set_policy", "upgrade", "^none$", definition]).await,
        Request::Exchange(kind) => return Ok(declare_exchange(node, kind).await?),
    };
    if code == Some(0) {
        Ok(())
    } else {
        Err(RequestError::CommandFailed { output: reply["says"].as_str().unwrap_or("no answer").to_owned() })
    }
}

async fn declare_exchange(node: &Node, kind: &str) -> Result<(), SessionError> {
    let mut arguments = FieldTable::default();
    // Other types ignore it.
    arguments.insert("x-delayed-type".into(), AMQPValue::LongString("direct".into()));
    let session = Session::open(node.amqp()).await?;
    let declared = session.declare_exchange(&format!("jepsen.upgrade.{kind}"), kind, arguments).await;
    session.close().await;
    declared
}

//! A rolling upgrade: half of the nodes go to the new program and back, then all go, and feature flags are enabled.
//!
//! It uses only commands and AMQP, so the old program may be a release build. [`check`] judges the steps.

use std::path::Path;
use std::time::Duration;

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
const SHOVEL: &str = r#"{"src-uri": "amqp://", "src-queue": "none", "dest-uri": "amqp://", "src-delete-after": 0}"#;

#[derive(Debug, Clone, Copy)]
enum Request {
    Enable(&'static str),
    Stream,
    Shovel,
}

/// What the old program lacks.
const NEW_FEATURES: [Request; 3] = [Request::Stream, Request::Shovel, Request::Enable(FLAG)];

/// Runs to its end even if that is after the time limit: only new nodes can show their state to the recovery gate.
pub(super) async fn upgrade(action: &mut Action, order: &[NodeIndex]) -> Result<(), Stop> {
    let field = action.field.clone();
    let (options, nodes) = (&field.context.options, field.members(order));
    let new = options.bin.canonicalize()?;
    let old = options.old_bin.as_ref().ok_or_else(|| Stop::Broken("no older program".to_owned()))?.canonicalize()?;
    let (half, (most, last)) = (&nodes[..nodes.len() / 2], nodes.split_at(nodes.len() - 1));
    action.started(&nodes, Seen::well())?;
    for (upgraded, next, binary) in [(half, half, &old), (most, last, &new)] {
        replace(&field, upgraded, &new).await?;
        request(&field, Stage::Mixed, upgraded, &NEW_FEATURES).await;
        sleep(MIXED_VERSIONS_DURATION).await;
        replace(&field, next, binary).await?;
    }
    request(&field, Stage::Upgraded, last, &[Request::Enable("all")]).await;
    request(&field, Stage::Upgraded, &nodes, &NEW_FEATURES).await;
    action.stopped(Seen::well())?;
    sleep(options.time_limit() - options.faults_limit()).await;
    Ok(())
}

async fn replace(field: &Field, nodes: &[NodeIndex], binary: &Path) -> Result<(), Stop> {
    for &node in nodes {
        let _held = loop {
            match field.take_one(node) {
                Ok(held) => break held,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        // Times out with two nodes, or beside another fault.
        let _ = ask(field.node(node), "upgrade", &["await_online_quorum_plus_one"]).await;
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
        Request::Shovel => ask(node, "ctl", &["set_parameter", "shovel", "upgrade", SHOVEL]).await,
        Request::Stream => return Ok(declare_stream(node).await?),
    };
    if code == Some(0) {
        Ok(())
    } else {
        Err(RequestError::CommandFailed { output: reply["says"].as_str().unwrap_or("no answer").to_owned() })
    }
}

async fn declare_stream(node: &Node) -> Result<(), SessionError> {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("stream".into()));
    let session = Session::open(node.amqp()).await?;
    let declared = session.declare("jepsen.upgrade", arguments).await;
    session.close().await;
    declared
}

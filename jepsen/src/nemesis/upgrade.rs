//! A rolling upgrade: a minority of the nodes goes to the new program and back, then all go and the majority goes back.
//! In the end all go for good, and feature flags are enabled.
//!
//! It uses only commands, so the old program may be a release build. [`check`] judges the steps.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::action::{Action, Seen};
use super::field::{Field, Stop};
use super::service::{COMMAND_LIMIT, ask, restart};
use crate::check::upgrade::{self as check, FLAG, Stage, Step};
use crate::host::NodeIndex;
use crate::run::stalls::Limit;

/// How long clients work with each mix of versions.
const MIXED_VERSIONS_DURATION: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Commands of `warren ctl` that ask for what the old program lacks.
const NEW_FEATURES: [&[&str]; 1] = [&["enable_feature_flag", FLAG]];

/// Runs to its end even if that is after the time limit: only new nodes can show their state to the recovery gate.
pub(super) async fn upgrade(action: &mut Action, order: &[NodeIndex]) -> Result<(), Stop> {
    let field = action.field.clone();
    let options = &field.context.options;
    let nodes = field.members(order);
    let new = options.bin.canonicalize()?;
    let old = options.old_bin.as_ref().ok_or_else(|| Stop::Broken("no older program".to_owned()))?.canonicalize()?;
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let (most, last) = nodes.split_at(nodes.len() - 1);
    action.started(&nodes, Seen::well())?;

    replace(&field, minority, &new).await?;
    serve_mixed(&field, minority).await;
    replace(&field, minority, &old).await?;

    // The way back must stay open even with no old node left, until the flag is enabled.
    replace(&field, &nodes, &new).await?;
    sleep(MIXED_VERSIONS_DURATION).await;
    replace(&field, majority, &old).await?;

    replace(&field, most, &new).await?;
    serve_mixed(&field, most).await;
    replace(&field, last, &new).await?;
    request(&field, Stage::Upgraded, last, &["enable_feature_flag", "all"]).await;
    for command in NEW_FEATURES {
        request(&field, Stage::Upgraded, &nodes, command).await;
    }
    action.stopped(Seen::well())?;
    sleep(options.time_limit() - options.faults_limit()).await;
    Ok(())
}

/// Asks the `upgraded` nodes for what they have to refuse, and lets the clients work.
async fn serve_mixed(field: &Field, upgraded: &[NodeIndex]) {
    for command in NEW_FEATURES {
        request(field, Stage::Mixed, upgraded, command).await;
    }
    sleep(MIXED_VERSIONS_DURATION).await;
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

/// Gives each node a command. An unexpected error is retried only if another nemesis can have caused it.
async fn request(field: &Field, stage: Stage, nodes: &[NodeIndex], command: &[&str]) {
    let is_alone = field.context.options.nemesis.len() == 1;
    for &node in nodes {
        let mut limit = Limit::start(&field.context, COMMAND_LIMIT);
        let step = loop {
            let (code, reply) = ask(field.node(node), "ctl", command).await;
            let error = (code != Some(0)).then(|| reply["says"].as_str().unwrap_or("no answer").to_owned());
            let step = Step { stage, node, what: command.join(" "), error };
            if is_alone || step.error.is_none() || step.is_right() || limit.has_passed().await {
                break step;
            }
            sleep(RETRY_DELAY).await;
        };
        field.context.note(check::WORD, json!(step));
    }
}

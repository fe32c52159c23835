//! `rolling_restart`: gets a plan, and takes one node after the other through its steps.
//!
//! It runs here because the command line is the one process that outlives the restart of every node.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use warren_management::wire::PLAN_FEATURE_FLAG;
use warren_management::{Code, Error, Result};

use super::Call;
use super::exit_watch::ExitWatch;
use super::target::{Failure, NodeReply};
use crate::admin::rolling_restart::{KNOWN_ALARMS, Member, PLAN, Plan, STEP, Stage};
use crate::process::exit::Exit;

/// Pause between two steps. Each surveys the cluster.
const POLL: Duration = Duration::from_millis(300);
/// The least time for the plan and for each step. A step that the caller gives up on could still restart its node.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a restarted node may keep a new alarm. Recovery can raise a memory alarm for a moment.
const ALARM_GRACE: Duration = Duration::from_secs(5);
/// Interval between lines on a stage that lasts.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

pub async fn run(call: &Call) -> Exit {
    let began = Instant::now();
    let plan: Plan = match call.call(PLAN, call.timeout.max(CALL_TIMEOUT)).await.map(decode) {
        Ok(Ok(plan)) => plan,
        Ok(Err(refusal)) => return call.refused(&refusal),
        Err(failure) => return call.failed(&failure),
    };
    let check_time = began.elapsed();
    for Member { name, version, binary, next, .. } in &plan.members {
        report(call, &format!("{name}: runs {version}, and can restart with {} from {binary}", next.version));
    }
    for warning in &plan.warnings {
        complain!("Warning: {warning}");
    }

    let names: Vec<&str> = plan.members.iter().map(|member| member.name.as_str()).collect();
    if call.globals.dry_run {
        let document = json!({"result": "ok", "would_restart": names, "warnings": plan.warnings});
        return finish(call, "The nodes would restart in this order.", &document);
    }

    for (index, member) in plan.members.iter().enumerate() {
        let label = format!("[{}/{}] {}", index + 1, names.len(), member.name);
        if let Err(error) = restart(call, member, &label, check_time).await {
            let restarted = &names[..index];
            let untouched = &names[index + 1..];
            let message = format!(
                "node {} {}\nRestarted: {}\nLeft running as they were: {}",
                member.name,
                error.message,
                list(restarted),
                list(untouched)
            );
            let details = json!({"restarted": restarted, "failed": member.name, "untouched": untouched});
            return call.refused_with(&Error::new(error.code, message), &details);
        }
    }

    let flags = flags_to_enable(call).await;
    let mut text = "All nodes have restarted.".to_owned();
    if !flags.is_empty() {
        text += &format!(
            "\nThese feature flags can now be enabled, which rules out a downgrade: {}\n    warren ctl enable_feature_flag all",
            flags.join(", ")
        );
    }
    let document = json!({"result": "ok", "restarted": names, "warnings": plan.warnings, "feature_flags": flags});
    finish(call, &text, &document)
}

/// Repeats the step until the node is back and up to date. Each stage has the command's timeout.
async fn restart(call: &Call, member: &Member, label: &str, check_time: Duration) -> Result<()> {
    report(call, &format!("{label}: waiting until it is safe to stop"));
    let before = cluster_status(call)
        .await
        .map_err(|error| Error::new(error.code, format!("was not restarted: {}", error.message)))?;
    let own_alarms = before["alarms"].as_array().into_iter().flatten().filter(|alarm| alarm["node"] == member.name);
    let known_alarms: Value = own_alarms.map(|alarm| alarm["resource"].clone()).collect();
    let mut watch = ExitWatch::begin(member, &before, check_time).await;

    let mut stage = Stage::Waiting(Vec::new());
    let mut seen = vec![discriminant(&stage)];
    let mut began = Instant::now();
    let mut reported = began;

    loop {
        // Errors are expected while a node is away, so an error alone does not end the wait.
        let error = step(call, member, &known_alarms).await.map(|next| stage = next).err();
        if error.is_some() {
            check_can_return(call, member, &mut watch).await?;
        }
        let status = match &stage {
            Stage::Waiting(groups) if groups.is_empty() => "has not confirmed its restart".to_owned(),
            Stage::Waiting(groups) => format!("is needed for the majority of {}", groups.join(", ")),
            Stage::Refused(why) => return Err(Error::new(Code::Unavailable, format!("was not restarted: {why}"))),
            Stage::Restarting => "has begun to restart, and is not back yet".to_owned(),
            Stage::Alarmed(resources) => format!("is back with a new {} alarm", resources.join(" and ")),
            Stage::CatchingUp(groups) => format!("is back, and behind on {}", groups.join(", ")),
            Stage::Done => {
                report(call, &format!("{label}: is back and up to date"));
                return Ok(());
            }
        };

        // Only the first entry into a stage resets the timeout, so that a node in a crash loop cannot extend it.
        let is_new = !seen.contains(&discriminant(&stage));
        if is_new {
            seen.push(discriminant(&stage));
            began = Instant::now();
        }
        if matches!(stage, Stage::Alarmed(_)) && began.elapsed() >= ALARM_GRACE.min(call.timeout) {
            let message = format!("{status}, which blocks all publishers. Check its limits before you continue.");
            return Err(Error::new(Code::Unavailable, message));
        }
        if began.elapsed() >= call.timeout {
            let cause = error.map(|error| format!("\nSee its log. The last error was: {}", error.message));
            let seconds = call.timeout.as_secs();
            let message = format!("{status}; gave up after {seconds} seconds.{}", cause.unwrap_or_default());
            return Err(Error::new(Code::Timeout, message));
        }
        if is_new || reported.elapsed() >= REPORT_INTERVAL {
            report(call, &format!("{label}: {status}"));
            reported = Instant::now();
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Fails if a member that does not reply was removed from the cluster, or has exited.
async fn check_can_return(call: &Call, member: &Member, watch: &mut ExitWatch) -> Result<()> {
    // There is no status while the node that the command line talks to restarts.
    let status = cluster_status(call).await.unwrap_or_default();
    if status["disk_nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| *node != member.name)) {
        return Err(Error::new(Code::Unavailable, "was removed from the cluster."));
    }
    match watch.exited().await {
        Some(evidence) => Err(Error::new(Code::Unavailable, format!("{evidence}. See its log."))),
        None => Ok(()),
    }
}

async fn step(call: &Call, member: &Member, known_alarms: &Value) -> Result<Stage> {
    let arguments = [
        ("member", Value::from(member.name.as_str())),
        ("boot", Value::from(member.boot)),
        (KNOWN_ALARMS, known_alarms.clone()),
    ];
    ask(call, STEP, arguments).await
}

async fn cluster_status(call: &Call) -> Result<Value> {
    ask(call, "cluster_status", []).await
}

async fn ask<T: DeserializeOwned, const N: usize>(
    call: &Call,
    command: &str,
    arguments: [(&str, Value); N],
) -> Result<T> {
    match call.call_with(command, call.timeout.max(CALL_TIMEOUT), arguments).await {
        Ok(reply) => decode(reply),
        Err(Failure::Unreachable(why) | Failure::Authentication(why)) => Err(Error::new(Code::Unavailable, why)),
        Err(Failure::Timeout) => Err(Error::new(Code::Timeout, "no reply")),
    }
}

async fn flags_to_enable(call: &Call) -> Vec<String> {
    let planned = call.call_with(PLAN_FEATURE_FLAG, CALL_TIMEOUT, [("name", Value::from("all"))]).await;
    let Some(reply) = planned.ok().filter(|reply| reply.refusal.is_none()) else {
        complain!("Warning: failed to find the feature flags that can be enabled; see list_feature_flags");
        return Vec::new();
    };
    call.warn(&reply);

    let names: BTreeSet<&str> = reply.rows.iter().filter_map(|row| row.get("name")?.as_str()).collect();
    names.into_iter().map(str::to_owned).collect()
}

fn decode<T: DeserializeOwned>(reply: NodeReply) -> Result<T> {
    match reply.refusal {
        Some(refusal) => Err(refusal),
        None => serde_json::from_value(reply.value).map_err(Error::internal),
    }
}

fn list(nodes: &[&str]) -> String {
    if nodes.is_empty() { "none".to_owned() } else { nodes.join(", ") }
}

fn report(call: &Call, line: &str) {
    if !call.globals.quiet && !call.globals.silent && !call.formatter().is_for_programs() {
        say!("{line}");
    }
}

fn finish(call: &Call, text: &str, document: &Value) -> Exit {
    if call.formatter().is_for_programs() {
        say!("{document}");
    }
    report(call, text);
    Exit::Ok
}

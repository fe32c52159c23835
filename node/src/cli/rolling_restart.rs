//! `rolling_restart`: gets a plan, and takes one node after the other through its steps.
//!
//! It runs here because the command line is the one process that outlives the restart of every node.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use warren_management::wire::PLAN_FEATURE_FLAG;
use warren_management::{Code, Error, Result};

use super::Call;
use super::consumer_watch::{ConsumerWatch, Loss};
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
/// How old the noted consumers may get while a node waits for its turn. Noting them asks every queue.
const NOTE_INTERVAL: Duration = Duration::from_secs(3);
/// Pause between two checks for consumers.
const CONSUMER_POLL: Duration = Duration::from_secs(1);
/// Queues that one text names. The others are only counted.
const MAX_NAMED: usize = 20;
/// The option that turns lost consumers into a warning.
const ACCEPT_LOST: &str = "accept-lost-consumers";

/// What the restarts so far have left for the final report.
struct Outcome {
    warnings: Vec<String>,
    /// Each queue appears once.
    losses: Vec<Loss>,
}

impl Outcome {
    fn warn(&mut self, warning: String) {
        complain!("Warning: {warning}");
        self.warnings.push(warning);
    }
}

pub async fn run(call: &Call) -> Exit {
    let began = Instant::now();
    let plan: Plan = match call.call(PLAN, call.timeout.max(CALL_TIMEOUT)).await.map(decode) {
        Ok(Ok(plan)) => plan,
        Ok(Err(refusal)) => return call.refused_with(&refusal, &json!({"lost_consumers": []})),
        Err(failure) => return call.failed(&failure),
    };
    let check_time = began.elapsed();
    for Member { name, version, binary, next, .. } in &plan.members {
        report(call, &format!("{name}: runs {version}, and can restart with {} from {binary}", next.version));
    }
    let mut outcome = Outcome { warnings: Vec::new(), losses: Vec::new() };
    plan.warnings.into_iter().for_each(|warning| outcome.warn(warning));

    let names: Vec<&str> = plan.members.iter().map(|member| member.name.as_str()).collect();
    if call.globals.dry_run {
        let document = json!({"result": "ok", "would_restart": names, "warnings": outcome.warnings});
        return finish(call, "The nodes would restart in this order.", &document);
    }

    for (index, member) in plan.members.iter().enumerate() {
        let label = format!("[{}/{}] {}", index + 1, names.len(), member.name);
        let (restarted, result) = match restart(call, member, &label, check_time).await {
            Ok(consumers) => (&names[..=index], await_consumers(call, member, &label, consumers, &mut outcome).await),
            Err(error) => (&names[..index], Err(error)),
        };
        if let Err(error) = result {
            let untouched = &names[index + 1..];
            let message = format!(
                "node {} {}\nRestarted: {}\nLeft running as they were: {}",
                member.name,
                error.message,
                list(restarted),
                list(untouched)
            );
            let details = json!({
                "restarted": restarted, "failed": member.name, "untouched": untouched, "lost_consumers": outcome.losses,
            });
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
    let document = json!({
        "result": "ok", "restarted": names, "warnings": outcome.warnings, "feature_flags": flags,
        "lost_consumers": outcome.losses,
    });
    finish(call, &text, &document)
}

/// Repeats the step until the node is back and up to date, and returns the consumers that the cluster had just before
/// the restart. Each stage has the command's timeout.
async fn restart(call: &Call, member: &Member, label: &str, check_time: Duration) -> Result<ConsumerWatch> {
    report(call, &format!("{label}: waiting until it is safe to stop"));
    let before = cluster_status(call)
        .await
        .map_err(|error| Error::new(error.code, format!("was not restarted: {}", error.message)))?;
    let own_alarms = before["alarms"].as_array().into_iter().flatten().filter(|alarm| alarm["node"] == member.name);
    let known_alarms: Value = own_alarms.map(|alarm| alarm["resource"].clone()).collect();
    let mut watch = ExitWatch::begin(member, &before, check_time).await;
    let mut consumers = note_consumers(call, member).await?;
    let mut noted = Instant::now();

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
                return Ok(consumers);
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
        let is_still_waiting = error.is_none() && matches!(stage, Stage::Waiting(_));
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

        // Note the consumers anew only after a reply. A step whose reply was lost may have begun the restart.
        if is_still_waiting && noted.elapsed() >= NOTE_INTERVAL {
            consumers = ConsumerWatch::begin(call, &member.name).await.unwrap_or(consumers);
            noted = Instant::now();
        }
    }
}

async fn note_consumers(call: &Call, member: &Member) -> Result<ConsumerWatch> {
    ConsumerWatch::begin(call, &member.name).await.or_else(|error| {
        let problem = format!("failed to list the consumers: {}", error.message);
        if !call.flag(ACCEPT_LOST) {
            return Err(Error::new(error.code, format!("was not restarted: {problem}")));
        }
        let mut watch = ConsumerWatch::empty(&member.name);
        watch.gaps.push(problem);
        Ok(watch)
    })
}

/// Waits until each noted queue has a consumer again. Fails if some have none in time, unless that is accepted.
async fn await_consumers(
    call: &Call,
    member: &Member,
    label: &str,
    mut consumers: ConsumerWatch,
    outcome: &mut Outcome,
) -> Result<()> {
    std::mem::take(&mut consumers.gaps).into_iter().for_each(|gap| outcome.warn(gap));
    let seconds = call.text("wait-for-consumers").parse().map_err(Error::internal)?;
    let deadline = Instant::now() + Duration::from_secs(seconds).min(call.timeout);
    let mut reported: Option<Instant> = None;

    let losses = loop {
        consumers.check(call).await;
        let losses = consumers.losses();
        let left = deadline.saturating_duration_since(Instant::now());
        if losses.is_empty() || left.is_zero() {
            break losses;
        }
        if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            let queues = if losses.len() == 1 { "1 queue".to_owned() } else { format!("{} queues", losses.len()) };
            report(call, &format!("{label}: is back, and waiting for the consumers of {queues}"));
            reported = Some(Instant::now());
        }
        tokio::time::sleep(CONSUMER_POLL.min(left)).await;
    };

    let reduced = consumers.reduced();
    if !reduced.is_empty() {
        let queues = indented(&reduced);
        outcome.warn(format!("node {} is back, and these queues have fewer consumers so far:{queues}", member.name));
    }
    if losses.is_empty() {
        return Ok(());
    }

    let problem = format!("is back, but these queues have lost all their consumers:{}", indented(&losses));
    // A queue whose consumers came back late, and were lost again, is listed under the later node.
    outcome.losses.retain(|earlier| !losses.iter().any(|loss| loss.is_same_queue(earlier)));
    outcome.losses.extend(losses);
    if call.flag(ACCEPT_LOST) {
        outcome.warn(format!("node {} {problem}", member.name));
        return Ok(());
    }
    Err(Error::new(Code::Unavailable, format!("{problem}\nRestart those programs, or pass --{ACCEPT_LOST}.")))
}

/// Puts each of the first queues on a line of its own, and counts the rest.
fn indented(queues: &[impl Display]) -> String {
    let more = (queues.len() > MAX_NAMED).then(|| format!("and {} more queues", queues.len() - MAX_NAMED));
    let lines = queues.iter().take(MAX_NAMED).map(ToString::to_string).chain(more);
    lines.flat_map(|line| ["\n  ".to_owned(), line]).collect()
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

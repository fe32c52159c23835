//! Commands that do not just send one request and print its reply: they poll, use local files, or need no node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use warren_broker::access::PasswordHash;
use warren_broker::identity;
use warren_management::wire::POLL_TIMEOUT;
use warren_metastore::records::HashingAlgorithm;

use super::commands::Own;
use super::error::InputError;
use super::target::{Failure, NodeReply};
use super::{Call, alarms, connectivity, definitions, format, limits, report, secrets, usage};
use crate::config::environment::{self, Environment};
use crate::config::{self, Configuration, Overrides};
use crate::process::exit::Exit;
use crate::process::output::heard;
use crate::process::status::{has_ended, start_time};

/// Pause between two questions.
const POLL: Duration = Duration::from_millis(200);
/// One question.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// One question that the node asks others about.
pub(super) const CLUSTER_QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long `stop` waits for the process to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the command.
pub async fn run(call: &Call, own: Own) -> Exit {
    match own {
        Own::AwaitStartup => await_startup(call).await,
        Own::Wait => wait(call).await,
        Own::AwaitOnlineNodes => await_online_nodes(call).await,
        Own::Ping => ping(call).await,
        Own::NodeHealthCheck => node_health_check(call).await,
        Own::Stop => stop(call).await,
        Own::Shutdown => shutdown(call).await,
        Own::Restart => again(call).await,
        Own::RollingRestart => super::rolling_restart::run(call).await,
        Own::AwaitQuorumPlusOne => await_quorum_plus_one(call).await,
        Own::CheckConfig => check_config(call),
        Own::Version => {
            super::print(&format::text(call.formatter(), identity::CLIENT_VERSION));
            Exit::Ok
        }
        Own::HashPassword => hash_password(call),
        Own::ForceBoot => super::offline::force_boot(call),
        Own::ForceStandalone => super::offline::force_standalone(call),
        Own::ListStoredReplicas => super::offline::list_replicas(call),
        Own::ExportDefinitions => definitions::export(call).await,
        Own::ImportDefinitions => definitions::import(call).await,
        Own::ListLimits(owner) => limits::list(call, owner).await,
        Own::Plugins(action) => super::plugins::run(call, action).await,
        Own::Job(action) => super::jobs::run(call, action).await,
        Own::Eval => super::eval::run(call).await,
        Own::Report => report::report(call).await,
        Own::CheckPortConnectivity => connectivity::check(call).await,
        Own::Secret(secret) => secrets::run(call, secret),
        Own::CheckDeprecated => check_deprecated(call).await,
        Own::Alarms(question) => alarms::run(call, question).await,
        Own::FollowLog => follow_log(call).await,
        Own::FollowEvents => follow_events(call).await,
        // `Call::run` handles these two itself.
        Own::Help | Own::Autocomplete => Exit::Ok,
    }
}

/// Asks until `enough` or until time runs out.
async fn poll(call: &Call, command: &str, enough: impl Fn(&Value) -> bool) -> Result<(), Option<Failure>> {
    let deadline = Instant::now() + call.timeout;
    let mut last = None;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(last);
        }
        match call.call(command, left.min(QUERY_TIMEOUT)).await {
            Ok(reply) if reply.refusal.is_none() && enough(&reply.value) => return Ok(()),
            Ok(_) => {}
            Err(failure) => last = Some(failure),
        }
        tokio::time::sleep(POLL.min(left)).await;
    }
}

/// Fails where a deprecated feature is in use, and names those.
async fn check_deprecated(call: &Call) -> Exit {
    let value = match call.call(call.command.name, call.timeout).await {
        Ok(reply) => match &reply.refusal {
            Some(refusal) => return call.refused(refusal),
            None => reply.value,
        },
        Err(failure) => return call.failed(&failure),
    };
    let used: Vec<&str> =
        value["deprecated_features"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let for_programs = call.formatter().is_for_programs();
    if used.is_empty() {
        if for_programs {
            say!("{}", json!({"result": "ok"}));
        } else if !call.globals.quiet && !call.globals.silent {
            say!("Cluster reported no deprecated features in use");
        }
        return Exit::Ok;
    }
    let message = format!("deprecated features are in use on node {}", call.target.node);
    if for_programs {
        let document = json!({"result": "error", "deprecated_features": used, "message": message});
        say!("{document}");
        call.repeat_failure(&document);
    } else {
        complain!("Error:\nCluster reported that these deprecated features are in use:\n{}", used.join("\n"));
    }
    Exit::Unavailable
}

async fn await_startup(call: &Call) -> Exit {
    match poll(call, "is_running", |value| value["running"] == true).await {
        Ok(()) => Exit::Ok,
        Err(Some(failure @ Failure::Authentication(_))) => call.failed(&failure),
        Err(_) => {
            let seconds = call.timeout.as_secs();
            complain!("Error:\nnode {} did not start within {seconds} seconds", call.target.node);
            Exit::Timeout
        }
    }
}

async fn await_online_nodes(call: &Call) -> Exit {
    let Ok(count) = call.text("count").parse::<usize>() else {
        complain!("Error:\n`{}` is not a number of nodes", call.text("count"));
        return Exit::Data;
    };
    let enough = |value: &Value| value["running_nodes"].as_array().is_some_and(|nodes| nodes.len() >= count);
    match poll(call, "cluster_status", enough).await {
        Ok(()) => Exit::Ok,
        Err(_) => {
            complain!("Error:\n{count} nodes were not online within {} seconds", call.timeout.as_secs());
            Exit::Software
        }
    }
}

/// Waits until the node is up whose process id a file will hold, or that is given.
async fn wait(call: &Call) -> Exit {
    let file = call.text("pidfile");
    let pid = call.text("pid");
    if file.is_empty() == pid.is_empty() {
        return usage::wrong(call.tool, Some(call.command), "expected either a pid file or --pid");
    }
    let deadline = Instant::now() + call.timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let found = if file.is_empty() { parse_pid(pid) } else { read_pid(Path::new(file)) };
        let why = match found {
            // Keep waiting: the pid file may be left over from the node's previous run.
            Ok(pid) if has_ended(pid) && !file.is_empty() => format!("process {} is not running", pid.as_raw_nonzero()),
            Ok(pid) if has_ended(pid) => {
                complain!("Error:\nprocess {} is not running", pid.as_raw_nonzero());
                return Exit::Software;
            }
            Ok(_) => match call.call("is_running", left.min(QUERY_TIMEOUT)).await {
                Ok(reply) if reply.refusal.is_none() && reply.value["running"] == true => return Exit::Ok,
                Err(failure @ Failure::Authentication(_)) => return call.failed(&failure),
                Ok(_) | Err(_) => "it is still booting".to_owned(),
            },
            Err(why) if file.is_empty() => {
                complain!("Error:\n{why}");
                return Exit::Data;
            }
            Err(why) => why.to_string(),
        };
        if left.is_zero() {
            let seconds = call.timeout.as_secs();
            complain!("Error:\nnode {} did not start within {seconds} seconds: {why}", call.target.node);
            return Exit::Timeout;
        }
        tokio::time::sleep(POLL.min(left)).await;
    }
}

/// Prints what the node logs from now on, until it is ended or time is up.
async fn follow_log(call: &Call) -> Exit {
    // `--duration` was validated, so parsing fails only if the option is absent.
    let duration = call.text("duration").parse().map_or(call.timeout, Duration::from_secs);
    let deadline = Instant::now() + duration;
    let mut from = Value::Null;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Exit::Ok;
        }
        let timeout = Value::from(left.min(QUERY_TIMEOUT).as_millis() as u64);
        let asked = [("from", from), (POLL_TIMEOUT, timeout)];
        let reply = match call.call_with(call.command.name, CLUSTER_QUERY_TIMEOUT, asked).await {
            Ok(reply) => reply,
            Err(failure) => return call.failed(&failure),
        };
        if let Some(refusal) = &reply.refusal {
            return call.refused(refusal);
        }
        let text = reply.value["text"].as_str().unwrap_or_default();
        if !text.lines().all(|line| heard(format_args!("{line}"))) {
            return Exit::Ok;
        }
        from = reply.value["from"].clone();
    }
}

/// Prints the node's events from now on, until it is ended or time is up.
async fn follow_events(call: &Call) -> Exit {
    // `--duration` was validated, so parsing fails only if the option is absent.
    let duration = call.text("duration").parse().map_or(call.timeout, Duration::from_secs);
    let request = call.request(call.args.clone(), &call.globals.vhost, &[], super::FOREVER);
    let print = |text: &str| text.lines().all(|line| heard(format_args!("{line}")));
    match tokio::time::timeout(duration, call.target.follow(call.command.name, &request, super::FOREVER, print)).await {
        Ok(Ok(NodeReply { refusal: Some(refusal), .. })) => call.refused(&refusal),
        Ok(Err(failure)) => call.failed(&failure),
        Ok(Ok(_)) | Err(_) => Exit::Ok,
    }
}

/// Has the node's process begin anew, and waits until it is what its reply said that it will be.
async fn again(call: &Call) -> Exit {
    let reply = match call.call(call.command.name, call.timeout).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    if let Some(refusal) = &reply.refusal {
        return call.refused(refusal);
    }
    if let Some(text) = reply.value["text"].as_str() {
        super::print(&format::text(call.formatter(), text));
        return Exit::Ok;
    }
    call.warn(&reply);

    let app = &reply.value["app"];
    let incarnation = &reply.value["incarnation"];
    let pid = pid_of(&reply.value).filter(|_| call.target.is_local());
    let deadline = Instant::now() + call.timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            complain!("Error:\nnode {} did not restart within {} seconds", call.target.node, call.timeout.as_secs());
            return Exit::Timeout;
        }
        if let Ok(reply) = call.call("is_running", left.min(QUERY_TIMEOUT)).await {
            let now = &reply.value;
            let there = reply.refusal.is_none() && now["app"] == *app && now["incarnation"] == *incarnation;
            if there && (*app == "stopped" || now["running"] == true) {
                if call.formatter().is_for_programs() {
                    say!("{}", json!({"result": "ok", "node": call.target.node.as_str()}));
                }
                return Exit::Ok;
            }
        }
        if pid.is_some_and(has_ended) {
            complain!("Error:\nnode {} exited instead of restarting: see its log", call.target.node);
            return Exit::Unavailable;
        }
        tokio::time::sleep(POLL.min(left)).await;
    }
}

async fn await_quorum_plus_one(call: &Call) -> Exit {
    let deadline = Instant::now() + call.timeout;
    let mut last = Err(None);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        last = match call.call(call.command.name, left.min(CLUSTER_QUERY_TIMEOUT)).await {
            Ok(NodeReply { refusal: Some(refusal), .. }) => Err(Some(refusal.message)),
            Ok(reply) => match reply.value["waits_for"].as_array() {
                Some(groups) if groups.is_empty() => {
                    call.warn(&reply);
                    return Exit::Ok;
                }
                groups => Ok(groups.cloned().unwrap_or_default()),
            },
            Err(failure @ Failure::Authentication(_)) => return call.failed(&failure),
            Err(Failure::Unreachable(why)) => Err(Some(why)),
            Err(Failure::Timeout) => last,
        };
        tokio::time::sleep(POLL.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
    let node = &call.target.node;
    let seconds = call.timeout.as_secs();
    let why = match last {
        Ok(groups) => {
            let names: Vec<&str> = groups.iter().filter_map(Value::as_str).collect();
            format!(
                "timed out: after {seconds} seconds these would still lose their majority if node {node} stopped:\n{}",
                names.join("\n")
            )
        }
        Err(Some(why)) => format!("timed out: node {node} did not complete the check within {seconds} seconds: {why}"),
        Err(None) => format!("timed out: node {node} did not reply within {seconds} seconds"),
    };
    complain!("Error:\n{why}");
    Exit::Unavailable
}

async fn ping(call: &Call) -> Exit {
    match call.call("ping", call.timeout).await {
        Ok(NodeReply { refusal: Some(refusal), .. }) => call.refused(&refusal),
        Ok(_) => {
            if !call.globals.silent {
                super::print(&format::text(call.formatter(), "Ping succeeded"));
            }
            Exit::Ok
        }
        Err(failure) => call.failed(&failure),
    }
}

async fn node_health_check(call: &Call) -> Exit {
    // Use `check_virtual_hosts`, because every release has it, and it succeeds only after the boot.
    match call.call("check_virtual_hosts", call.timeout).await {
        Ok(NodeReply { refusal: Some(refusal), .. }) => call.refused(&refusal),
        Ok(_) => {
            say!("DEPRECATED: use check_running or check_health.\nHealth check passed");
            Exit::Ok
        }
        Err(failure) => call.failed(&failure),
    }
}

async fn stop(call: &Call) -> Exit {
    let pid_file = call.args.get("pidfile").and_then(Value::as_str).map(PathBuf::from);
    let mut pid = match &pid_file {
        Some(file) => match read_pid(file) {
            Ok(pid) => Some(pid),
            Err(_) if call.flag("idempotent") => return Exit::Ok,
            Err(why) => {
                complain!("Error:\n{why}");
                return Exit::Data;
            }
        },
        None => None,
    };
    match call.call("stop", call.timeout.min(QUERY_TIMEOUT)).await {
        Ok(reply) => {
            if let Some(refusal) = &reply.refusal {
                return call.refused(refusal);
            }
            pid = pid.or_else(|| stopping_process(&reply.value));
        }
        Err(Failure::Unreachable(_)) if pid.is_some_and(signal) => {}
        Err(Failure::Unreachable(_)) if call.flag("idempotent") => {
            say!("Node {} is not running", call.target.node);
            return Exit::Ok;
        }
        Err(failure) => return call.failed(&failure),
    }
    match pid {
        Some(pid) => wait_for_end(pid, STOP_TIMEOUT).await,
        None => Exit::Ok,
    }
}

async fn shutdown(call: &Call) -> Exit {
    let wait = !call.flag("no-wait");
    let local = call.target.is_local();
    if wait && !local {
        complain!("Error:\nnode {} is not on this machine: use --no-wait", call.target.node);
        return Exit::Usage;
    }
    match call.call("stop", call.timeout.min(QUERY_TIMEOUT)).await {
        Ok(reply) => match (reply.refusal, pid_of(&reply.value)) {
            (Some(refusal), _) => call.refused(&refusal),
            (None, Some(pid)) if wait => wait_for_end(pid, call.timeout).await,
            (None, _) => Exit::Ok,
        },
        Err(failure) => call.failed(&failure),
    }
}

fn read_pid(file: &Path) -> Result<Pid, InputError> {
    let text =
        std::fs::read_to_string(file).map_err(|error| InputError::UnreadableFile { path: file.to_owned(), error })?;
    pid_in(&text).ok_or_else(|| InputError::InvalidPidFile { path: file.to_owned(), text: text.trim().to_owned() })
}

fn parse_pid(text: &str) -> Result<Pid, InputError> {
    pid_in(text).ok_or_else(|| InputError::InvalidPid { text: text.trim().to_owned() })
}

fn pid_in(text: &str) -> Option<Pid> {
    text.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

/// Asks the process itself to stop, where it does not reply to calls.
fn signal(pid: Pid) -> bool {
    kill_process(pid, Signal::TERM).is_ok()
}

/// The process id in a node's reply.
fn pid_of(reply: &Value) -> Option<Pid> {
    reply["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw)
}

/// The process that replied to `stop`, if this one can see it and will outlive it.
fn stopping_process(reply: &Value) -> Option<Pid> {
    let started = reply["start_time"].as_u64()?;
    // Do not wait for process 1: when a container's first process ends, this command is killed too.
    pid_of(reply).filter(|pid| !pid.is_init() && start_time(*pid) == Some(started))
}

async fn wait_for_end(pid: Pid, timeout: Duration) -> Exit {
    let deadline = Instant::now() + timeout;
    while !has_ended(pid) {
        if Instant::now() >= deadline {
            complain!("Error:\nprocess {} did not stop in time", pid.as_raw_nonzero());
            return Exit::Timeout;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Exit::Ok
}

/// Prints what `add_user` would store, for definition files.
fn hash_password(call: &Call) -> Exit {
    let algorithm = match call.text("hashing-algorithm") {
        "sha256" => HashingAlgorithm::Sha256,
        "sha512" => HashingAlgorithm::Sha512,
        "" | "pbkdf2_sha256" | "pbkdf2-sha256" => HashingAlgorithm::PBKDF2_SHA256,
        "md5" => HashingAlgorithm::Md5,
        name => match HashingAlgorithm::from_name(name) {
            Some(algorithm) => algorithm,
            None => {
                complain!(
                    "Error:\nthe hashing algorithm `{name}` is not available: use sha256, sha512, pbkdf2_sha256 or md5"
                );
                return Exit::Data;
            }
        },
    };
    let password = call.text("password");
    if password.is_empty() {
        complain!("Error:\npassword cannot be an empty string");
        return Exit::Data;
    }
    let hash = PasswordHash::compute(algorithm, password.as_bytes());
    super::print(&format::text(call.formatter(), &STANDARD.encode(hash.bytes)));
    Exit::Ok
}

pub(super) fn overrides(call: &Call, file: Option<PathBuf>) -> Overrides {
    Overrides {
        config: file,
        data_dir: call.globals.data_dir.clone(),
        node: call.globals.node.clone(),
        long_names: call.globals.long_names,
        recreate_flags: None,
    }
}

/// The configuration, without a node; its problems are printed.
pub(super) fn configuration(call: &Call, file: Option<PathBuf>) -> Result<Configuration, Exit> {
    config::load(&overrides(call, file), &Environment::new(&environment::process)).map_err(|problems| {
        for problem in &problems {
            complain!("Error: {problem}");
        }
        if call.formatter().is_for_programs() {
            let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
            say!("{}", json!({"result": "error", "problems": texts}));
        }
        Exit::Config
    })
}

fn check_config(call: &Call) -> Exit {
    let file = call.args.get("file").and_then(Value::as_str).map(PathBuf::from);
    let configuration = match configuration(call, file) {
        Ok(configuration) => configuration,
        Err(exit) => return exit,
    };
    for warning in configuration.misspelt.iter().chain(&configuration.warnings) {
        complain!("Warning: {warning}");
    }
    if let Err(error) = crate::boot::first_boot::check_directory(&configuration) {
        complain!("Warning: a first boot would stop: {error}");
    }
    // Only warn, since the file may be meant for another host, or a service manager may create the directory.
    if let Err(error) = crate::server::listeners::check_socket_paths(&configuration.settings) {
        complain!("Warning: a boot on this host would stop: {error}");
    }
    let files: Vec<String> = configuration.files.iter().map(|file| file.display().to_string()).collect();
    let mut text = match files.is_empty() {
        true => "There is no configuration file: the defaults are valid.".to_owned(),
        false => format!("The configuration is valid: {}", files.join(", ")),
    };
    for port in crate::server::exposure::narrowed_ports(&configuration) {
        text += &format!("\nNote: {port}");
    }
    if !configuration.translation.is_empty() {
        text += &format!("\n\nThe Erlang terms are read as:\n\n{}", configuration.translation.join("\n"));
    }
    super::print(&format::text(call.formatter(), &text));
    Exit::Ok
}

//! `warren migrate`: connects [`warren_migrate`] to a node through the admin protocol, and to the process's signals.

use std::io;
use std::sync::mpsc;

use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use warren_management::definitions::IMPORT_FAILED;
use warren_management::wire::Request;
use warren_management::{Cause, Code};
use warren_migrate::TargetError::{self, Rejected, Unavailable};
use warren_migrate::{Command, Console, Kind, Status, TargetOptions};

use super::arguments::Globals;
use super::target::{Failure, NodeReply, Target};
use crate::config::environment::{self, Environment};
use crate::process::exit::Exit;

/// Runs a subcommand of `warren migrate`.
pub fn run(command: &Command) -> Exit {
    exit(try_run(command))
}

/// Runs `warren transfer`.
pub fn transfer(command: &warren_migrate::TransferCommand) -> Exit {
    exit(Builder::new_multi_thread().worker_threads(1).enable_all().build().and_then(|runtime| {
        let (stop, stopped) = mpsc::channel();
        stop_on_signal(&runtime, stop)?;
        Ok(command.run(&stopped, &mut Console { out: &mut io::stdout(), err: &mut io::stderr() }))
    }))
}

fn exit(outcome: io::Result<Status>) -> Exit {
    match outcome {
        Ok(Status::Ok) => Exit::Ok,
        Ok(Status::Warnings) => Exit::Warnings,
        Ok(Status::Usage) => Exit::Usage,
        Ok(Status::Refused) => Exit::Data,
        Ok(Status::Failed) => Exit::Unavailable,
        Ok(Status::Unfinished) => Exit::Timeout,
        Err(error) => {
            complain!("Error: failed to start: {error}");
            Exit::Software
        }
    }
}

fn try_run(command: &Command) -> io::Result<Status> {
    // The worker receives signals while this thread blocks.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let (stop, stopped) = mpsc::channel();
    if command.follows() {
        stop_on_signal(&runtime, stop)?;
    }
    let mut cluster = Cluster { runtime, options: command.target() };
    Ok(command.run(&mut cluster, &stopped, &mut Console { out: &mut io::stdout(), err: &mut io::stderr() }))
}

fn stop_on_signal(runtime: &Runtime, stop: mpsc::Sender<()>) -> io::Result<()> {
    let _context = runtime.enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind)?;
        let stop = stop.clone();
        runtime.spawn(async move {
            signals.recv().await?;
            complain!("Stopping after the current poll; repeat the signal to stop at once");
            stop.send(()).ok()?;
            if signals.recv().await.is_some() {
                std::process::exit(128 + kind.as_raw_value());
            }
            Some(())
        });
    }
    Ok(())
}

struct Cluster<'a> {
    runtime: Runtime,
    options: &'a TargetOptions,
}

impl Cluster<'_> {
    /// Calls the node of `--to`, or `via`, which is `NODE` or `NODE,HOST:PORT`.
    fn call(&self, via: Option<&str>, command: &str, args: &Value) -> Result<NodeReply, TargetError> {
        let TargetOptions { to, address, data_dir, cookie_file, timeout, .. } = self.options;
        let (node, address) = match via.filter(|node| Some(*node) != to.as_deref()) {
            Some(via) => via.split_once(',').map_or((Some(via), None), |(node, address)| (Some(node), Some(address))),
            None => (to.as_deref(), address.as_deref()),
        };
        let globals = Globals {
            node: node.map(str::to_owned),
            address: address.map(str::to_owned),
            data_dir: data_dir.clone(),
            secret_file: cookie_file.clone(),
            ..Globals::default()
        };
        let target = Target::new(&globals, &Environment::new(&environment::process))
            .map_err(|error| Unavailable(error.to_string()))?;
        let node = target.node.as_str();
        let request = Request {
            node: node.to_owned(),
            vhost: args["vhost"].as_str().unwrap_or_default().to_owned(),
            args: args.as_object().cloned().unwrap_or_default(),
            timeout_ms: timeout.as_millis() as u64,
            ..Request::default()
        };
        self.runtime.block_on(target.call(command, &request, *timeout)).map_err(|failure| {
            Unavailable(match failure {
                Failure::Unreachable(why) => format!("node {node} is unreachable: {why}"),
                Failure::Authentication(why) => format!("authentication failed for node '{node}': {why}"),
                Failure::Timeout => format!("node {node} did not reply within {timeout:?}"),
            })
        })
    }
}

impl warren_migrate::Target for Cluster<'_> {
    fn export(&mut self) -> Result<String, TargetError> {
        let reply = self.call(None, "export_definitions", &Value::Null)?;
        reply.refusal.map_or(Ok(reply.text), |error| Err(Unavailable(error.message)))
    }

    fn import(&mut self, document: &str, via: Option<&str>) -> Result<Vec<String>, TargetError> {
        let reply = self.call(via, "import_definitions", &json!({"document": document, "allow-skips": true}))?;
        let Some(error) = reply.refusal else {
            return Ok(serde_json::from_value(reply.value["notices"].clone()).unwrap_or_default());
        };
        Err(match (error.code, error.cause) {
            (_, Some(Cause::ImportRejected)) => Rejected(error.message.trim_start_matches(IMPORT_FAILED).to_owned()),
            (Code::Invalid, _) => Rejected(error.message),
            _ => Unavailable(error.message),
        })
    }

    fn delete(&mut self, kind: Kind, identity: &Value) -> Result<(), TargetError> {
        let (command, args) = match kind {
            Kind::User => ("delete_user", &json!({"user": identity["name"]})),
            Kind::Permission => ("clear_permissions", identity),
            Kind::TopicPermission => ("clear_topic_permissions", identity),
            Kind::GlobalParameter => ("clear_global_parameter", identity),
            Kind::Policy => ("clear_policy", identity),
            Kind::Parameter if identity["component"] == "operator_policy" => ("clear_operator_policy", identity),
            Kind::Parameter => ("clear_parameter", identity),
            Kind::Vhost => ("prune_vhost", identity),
            Kind::Exchange => ("prune_exchange", identity),
            Kind::Queue => ("prune_queue", identity),
            Kind::Binding => ("prune_binding", identity),
        };
        let Some(error) = self.call(None, command, args)?.refusal else { return Ok(()) };
        match error.code {
            Code::NotFound | Code::NoSuchUser | Code::NoSuchVhost => Ok(()),
            Code::Invalid | Code::Exists | Code::AccessRefused | Code::Internal => Err(Rejected(error.message)),
            Code::Timeout | Code::Unavailable | Code::WrongState => Err(Unavailable(error.message)),
        }
    }
}

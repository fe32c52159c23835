//! `warren server --check`: reads what a boot would read, and changes nothing.
//!
//! A running node executes it with the installed binary, which may be of a later release. So the option and the fields
//! of [`NextBoot`] must stay.

use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use warren_broker::definitions::Rehearsal;
use warren_broker::secret_rotation::Fingerprints;

use super::running_node::RunningNode;
use super::{changed_defaults, readiness};
use crate::boot::definitions::Definitions;
use crate::boot::error::BootError;
use crate::boot::first_boot;
use crate::config::Configuration;
use crate::config::components::node_config;
use crate::process::exit::Exit;
use crate::server::exposure::NarrowedPort;
use crate::server::{app, boot, exposure, listeners};
use crate::{data_dir, logging};

/// How long the installed binary may take. Large definitions need seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes that are read of each of its outputs.
const MAX_OUTPUT: u64 = 32 << 10;

/// What a node would be after its next boot.
#[derive(Debug, Serialize, Deserialize)]
pub struct NextBoot {
    /// Warren's release.
    pub version: String,
    /// Those that open links. `None` if it would generate a secret.
    pub secrets: Option<Fingerprints>,
    /// Those that decrypt stored URIs.
    pub uri_secrets: Option<Fingerprints>,
    /// As [`directories`] gives them.
    pub directories: Vec<String>,
    /// What could not be checked, the ports that would close, and the changed defaults that apply after an upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The newest machine version that the node would offer.
    pub machine_version: u16,
}

/// Why the installed binary would not boot.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("cannot be run: {0}")]
    Io(#[from] io::Error),
    #[error("would not start ({status}):\n{output}")]
    Failed { status: ExitStatus, output: String },
    #[error("did not reply as Warren does: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("did not finish its check within {} seconds", TIMEOUT.as_secs())]
    TimedOut,
}

/// Prints the [`NextBoot`], or what would stop it.
pub async fn run(configuration: &Configuration) -> Exit {
    match next_boot(configuration).await {
        Ok(next) => {
            say!("{}", serde_json::json!(next));
            Exit::Ok
        }
        Err(error) => {
            complain!("Error: {error}");
            error.exit()
        }
    }
}

async fn next_boot(configuration: &Configuration) -> Result<NextBoot, BootError> {
    let Configuration { data_dir: dir, node, settings, .. } = configuration;
    first_boot::check_name(configuration)?;
    if !data_dir::has_node(&data_dir::node_dir(dir, node)) {
        first_boot::check(configuration)?;
    }

    let running = RunningNode::find(configuration);
    let mut warnings = Vec::new();
    if let Some(running) = &running {
        match readiness::obstacle(running).await {
            Ok(None) => {}
            Ok(Some(obstacle)) => return Err(obstacle.into()),
            Err(error) => warnings.push(format!("{node} did not say whether it is ready for this release: {error}")),
        }
        warnings.extend(changed_defaults::warnings(configuration, running).await);
    }
    check_definitions(configuration, running.as_ref(), &mut warnings).await?;
    listeners::check(settings)?;
    let mut narrowed = exposure::narrowed_ports(configuration);
    // Without a running node, the ports may belong to a broker that this node is going to replace.
    if let Some(running) = &running {
        match running.addresses().await {
            Ok(held) => {
                listeners::check_free(settings, &held)?;
                narrowed.retain(|port| port.is_wider_in(&held));
                check_unused(&narrowed)?;
            }
            Err(error) => warnings.push(format!("the ports of {node} were not checked: {error}")),
        }
    }
    warnings.extend(narrowed.iter().map(|port| format!("after the next boot of {node}, {port}")));
    logging::check(&settings.log, &dir.join("log"), node.as_str()).map_err(BootError::LogFile)?;
    boot::check_streams(configuration, &data_dir::node_dir(dir, node))?;

    let secret = data_dir::existing_secret(dir, configuration.secret.as_deref())?;
    let previous = data_dir::previous_secret(dir, configuration.previous_secret.as_deref())?;
    let previous = previous.as_deref().map(str::as_bytes);
    let accepted = previous.filter(|_| settings.peer.accept_previous_secret);
    Ok(NextBoot {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        secrets: secret.as_ref().map(|secret| Fingerprints::new(secret.as_bytes(), accepted)),
        uri_secrets: secret.map(|secret| Fingerprints::new(secret.as_bytes(), previous)),
        directories: directories(configuration),
        warnings,
        machine_version: settings.queues.machine_version.0,
    })
}

/// Fails if clients use an address that would close. They would only see a refused connection, without its cause.
fn check_unused(narrowed: &[NarrowedPort]) -> Result<(), BootError> {
    if narrowed.is_empty() {
        return Ok(());
    }
    let connected = exposure::connected_addresses();
    narrowed.iter().try_for_each(|port| match port.count_cut_off(&connected) {
        0 => Ok(()),
        connections => Err(BootError::PortInUse { port: port.clone(), connections }),
    })
}

/// Imports the definitions, under the new configuration, into a copy of the running node's metadata. Without that
/// copy, a missing user or virtual host goes unnoticed, and existing objects do not count towards limits.
async fn check_definitions(
    configuration: &Configuration,
    running: Option<&RunningNode>,
    warnings: &mut Vec<String>,
) -> Result<(), BootError> {
    let Configuration { data_dir: dir, node, settings, .. } = configuration;
    let Some(definitions) = Definitions::read(&settings.definitions)? else { return Ok(()) };

    let mut contents = None;
    if let Some(running) = running {
        match running.metadata().await {
            Ok(writes) => contents = Some(writes),
            Err(error) => {
                warnings.push(format!("the definitions of {node} were checked without the cluster's contents: {error}"))
            }
        }
    }

    // The secret would only encrypt URIs in the copy, which is thrown away.
    let data = data_dir::node_dir(dir, node);
    let config = node_config(configuration, &data, "");
    let rehearsal = match contents {
        Some(contents) => Rehearsal::of_member(config, contents).await?,
        None => Rehearsal::of_unknown_cluster(config)?,
    };
    Ok(definitions.rehearse(&rehearsal, &data).await?)
}

/// The node's own directory and that of its queues, without links.
pub fn directories(Configuration { data_dir: dir, node, settings, .. }: &Configuration) -> Vec<String> {
    let own = data_dir::node_dir(dir, node);
    let queues = settings.queues_dir(node, &own);
    [own, queues].map(|path: PathBuf| path.canonicalize().unwrap_or(path).display().to_string()).into()
}

/// Runs the check with the installed binary, and with this process's arguments, environment and user.
pub async fn run_installed() -> Result<NextBoot, CheckError> {
    let mut command = app::command(&app::INSTALLED);
    command.arg("--check").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = warren_env::blocking::in_place(|| command.spawn())?;

    let pid = Pid::from_child(&child);
    match tokio::time::timeout(TIMEOUT, warren_env::blocking::spawn(move || collect(child))).await {
        Ok(joined) => joined.map_err(io::Error::other)?,
        Err(_) => {
            let _ = kill_process(pid, Signal::KILL);
            Err(CheckError::TimedOut)
        }
    }
}

fn collect(mut child: Child) -> Result<NextBoot, CheckError> {
    // Read standard error first. Only that output can fill its pipe and so block the child.
    let errors = read(child.stderr.take());
    let report = read(child.stdout.take());
    let status = child.wait()?;
    if !status.success() {
        return Err(CheckError::Failed { status, output: errors? });
    }
    Ok(serde_json::from_str(&report?)?)
}

fn read(pipe: Option<impl Read>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MAX_OUTPUT).read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
}

//! The command line of `attach`.

use std::path::PathBuf;

use clap::{Args, value_parser};

use super::fault_file::{self, Fault};
use super::{Attachment, Remote};
use crate::options::Options;
use crate::run::Failure;
use crate::{sets, workload};

/// Two publishers and two consumers for each workload.
const CLIENTS: usize = 4;

/// What an attached run is asked to be. It has no `Debug`, because its URIs hold passwords.
#[derive(Args)]
pub struct Arguments {
    /// The cluster's nodes or its load balancer: amqp[s]://USER:PASSWORD@HOST:PORT/VHOST, with commas between several
    #[arg(long, required = true)]
    pub(super) uri: Vec<String>,
    /// Seconds of load
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u32).range(1..))]
    time_limit: u32,
    /// Messages a second of each publisher; each workload has two
    #[arg(long, default_value_t = 5.0, value_parser = positive)]
    rate: f64,
    /// What clients do, with commas between several; backlog is always added
    #[arg(long, value_delimiter = ',', default_value = "queue,queue-order,dead-letter")]
    #[arg(value_parser = ["queue", "queue-order", "dead-letter", "atomic-commit", "plain-commit", "backlog"])]
    workload: Vec<String>,
    /// Replicas of each queue, as far as the cluster has nodes
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=9))]
    replicas: u8,
    /// Fail if a queue confirms nothing for more than so many seconds
    #[arg(long, value_name = "SECONDS", value_parser = positive)]
    max_outage: Option<f64>,
    /// Seconds to wait at the end for the queues to reply, and for missing messages; keep it above net_ticktime
    #[arg(long, default_value_t = 120)]
    recovery_limit: u32,
    /// Faults that take turns: a file with the lines NAME.begin = COMMAND and NAME.heal = COMMAND for each
    #[arg(long, value_name = "FILE")]
    faults: Option<PathBuf>,
    /// Seconds between a fault's two commands
    #[arg(long, default_value_t = 10, requires = "faults")]
    pub(super) fault_duration: u32,
    /// Seconds after each fault, for the cluster to recover
    #[arg(long, default_value_t = 30, requires = "faults", value_parser = value_parser!(u32).range(1..))]
    pub(super) fault_spacing: u32,
    /// Inject only so many faults
    #[arg(long, requires = "faults")]
    pub(super) max_faults: Option<usize>,
    /// Seconds after which a fault's command is killed, and counts as failed
    #[arg(long, default_value_t = 600, requires = "faults", value_parser = value_parser!(u32).range(1..))]
    pub(super) command_timeout: u32,
    /// Where results go
    #[arg(long, default_value = "store")]
    store: PathBuf,
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number: &f64| number.is_finite() && *number > 0.0).ok_or("expected a number above 0")
}

impl Arguments {
    /// The faults that are to get a turn.
    pub(super) fn read_faults(&self) -> Result<Vec<Fault>, Failure> {
        let Some(path) = &self.faults else { return Ok(Vec::new()) };
        let mut faults = fault_file::read(path)
            .map_err(|error| Failure::Arguments(format!("--faults {}: {error}", path.display())))?;
        faults.truncate(self.max_faults.unwrap_or(usize::MAX));
        Ok(faults)
    }

    /// The same in the terms of the workloads and the report.
    pub(super) fn options(&self, faults: &[Fault], seed: u64) -> Result<Options, Failure> {
        // Consumers keep the other queues almost empty, so those would hide the loss of a queue's contents.
        let mut workloads = workload::expanded(&self.workload)?;
        workloads.retain(|name| name != "backlog");
        workloads.push("backlog".to_owned());

        let defaults = sets::parse(&format!("--concurrency {CLIENTS}"));
        let names = faults.iter().map(|fault| fault.name.clone());
        Ok(Options {
            workload: workloads,
            nemesis: if faults.is_empty() { defaults.nemesis.clone() } else { names.collect() },
            // The cluster's size is unknown. Workloads use this only for the number of replicas.
            nodes: self.replicas.into(),
            time_limit: self.time_limit.into(),
            rate: self.rate,
            recovery_limit: self.recovery_limit.into(),
            seed: Some(seed),
            store: self.store.clone(),
            ..defaults
        })
    }

    /// What is stored beside the options.
    pub(super) fn attachment(&self, remote: &Remote) -> Attachment {
        Attachment {
            uris: remote.uris.iter().map(ToString::to_string).collect(),
            prefix: remote.prefix.clone(),
            max_outage: self.max_outage,
        }
    }
}

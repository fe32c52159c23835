//! What a run is asked to be; written to `test.json`, so that it can be made again.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::check::outcome::Validity;

/// How the nodes are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetKind {
    /// `netns` as root, else `userns`, else `proxy`.
    Auto,
    /// Network namespaces and a bridge.
    Netns,
    /// Network namespaces and a switch of our own, which can delay packets.
    Tap,
    /// Network namespaces without being root.
    Userns,
    /// TCP proxies between processes on loopback.
    Proxy,
}

/// Where the nodes' data lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskKind {
    /// `ext4` as root, else `dir`.
    Auto,
    /// An ext4 image in memory, which can lose power.
    Ext4,
    /// An XFS image in memory, which can lose power.
    Xfs,
    /// Memory.
    Tmpfs,
    /// A folder of the run's own.
    Dir,
}

/// How queue workloads consume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConsumerKind {
    /// Subscriptions.
    Async,
    /// One message asked for at a time.
    Polling,
    /// Some of each.
    Mixed,
}

/// How registers are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reads {
    /// Nothing older than what was acknowledged before.
    Linearizable,
    /// Whatever the node has.
    Local,
}

/// What a run is to be judged, and by whom: `valid`, `unknown`, or `invalid:total-queue`, which is a negative control.
/// Of several checkers, with commas between them, one at least must say so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Expect {
    /// The verdict of the whole run.
    pub verdict: Validity,
    /// The checkers that may have said so; any, where there is none.
    pub by: Vec<String>,
}

/// Why the options describe no run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// `--expect` names no result.
    #[error("a run is valid, invalid or unknown, not `{text}`")]
    UnknownValidity {
        /// As it was written.
        text: String,
    },
    /// `--expect valid` names checkers.
    #[error("a run is valid if all checkers say so: `valid` stands alone")]
    ValidWithCheckers,
    /// `--concurrency` is no number, or out of range.
    #[error("--concurrency takes a number up to 1000, or one with n behind it, not `{text}`")]
    InvalidConcurrency {
        /// As it was written.
        text: String,
    },
    /// A workload is asked for twice.
    #[error("--workload names {name} twice")]
    DuplicateWorkload {
        /// The workload.
        name: String,
    },
    /// No nemesis has this name, or a similar one.
    #[error("there is no nemesis `{name}`: `warren-jepsen list` names them")]
    UnknownNemesis {
        /// As it was written.
        name: String,
    },
    /// No nemesis has this name, but one has a similar one.
    #[error("there is no nemesis `{name}`: did you mean `{similar}`?")]
    MisspeltNemesis {
        /// As it was written.
        name: String,
        /// The closest name.
        similar: &'static str,
    },
    /// What follows a nemesis's colon names no nodes.
    #[error("`{text}` names no nodes: one, minority, majority, leader, meta-leader, all or nodes such as 1+3")]
    InvalidTarget {
        /// As it was written.
        text: String,
    },
    /// A nemesis is for a node that the run does not have.
    #[error("--nemesis {text}: there is no node {node}")]
    NoSuchNode {
        /// As it was written.
        text: String,
        /// Counted from 1.
        node: usize,
    },
    /// Nodes are named for a nemesis that takes none.
    #[error("--nemesis {text}: {name} chooses its nodes by itself")]
    TargetNotTaken {
        /// As it was written.
        text: String,
        /// The nemesis.
        name: &'static str,
    },
    /// The cluster is too small for a nemesis.
    #[error("--nemesis {name} needs {needed} nodes")]
    TooFewNodes {
        /// The nemesis.
        name: String,
        /// The fewest nodes that it works with.
        needed: usize,
    },
    /// The mix has its own schedule.
    #[error("--fault-spacing does not work with --nemesis all, whose faults overlap")]
    SpacedMix,
    /// An upgrade has no version to start from.
    #[error("--nemesis rolling-upgrade needs --old-bin")]
    MissingOldBinary,
}

impl FromStr for Expect {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        let (verdict, by) = text.split_once(':').map_or((text, None), |(verdict, by)| (verdict, Some(by)));
        let known = [Validity::Valid, Validity::Invalid, Validity::Unknown];
        let found = known.into_iter().find(|known| known.to_string() == verdict);
        let verdict = found.ok_or_else(|| OptionsError::UnknownValidity { text: verdict.to_owned() })?;
        let by: Vec<String> = by.into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
        if verdict == Validity::Valid && !by.is_empty() {
            return Err(OptionsError::ValidWithCheckers);
        }
        Ok(Expect { verdict, by })
    }
}

impl fmt::Display for Expect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.by.is_empty() { "" } else { ":" };
        write!(f, "{}{colon}{}", self.verdict, self.by.join(","))
    }
}

impl TryFrom<String> for Expect {
    type Error = OptionsError;

    fn try_from(text: String) -> Result<Self, OptionsError> {
        text.parse()
    }
}

impl From<Expect> for String {
    fn from(expect: Expect) -> Self {
        expect.to_string()
    }
}

/// The options of a run.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub struct Options {
    /// What clients do; several with commas between them
    #[arg(long, value_delimiter = ',', default_value = "queue")]
    pub workload: Vec<String>,
    /// What is broken; several with commas between them
    #[arg(long, value_delimiter = ',', default_value = "none")]
    pub nemesis: Vec<String>,
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    pub nodes: usize,
    /// Seconds of work and faults
    #[arg(long, default_value_t = 60)]
    pub time_limit: u64,
    /// Seconds at the end of that time without faults, half of it at most: then clients must be served again
    #[arg(long, default_value_t = 15)]
    #[serde(default)]
    pub calm: u64,
    /// Operations a second of each process
    #[arg(long, default_value_t = 50.0)]
    pub rate: f64,
    /// Processes of each workload: a number, or a multiple of the nodes such as 2n
    #[arg(long, default_value = "2n")]
    pub concurrency: String,
    /// Mean seconds from fault to fault
    #[arg(long, default_value_t = 10.0)]
    pub nemesis_interval: f64,
    /// Seconds before the first partition
    #[arg(long, default_value_t = 10.0)]
    pub time_before_partition: f64,
    /// Seconds that a partition lasts
    #[arg(long, default_value_t = 10.0)]
    pub partition_duration: f64,
    /// Seconds that every fault lasts once it has taken effect, instead of a drawn time
    #[arg(long, conflicts_with = "partition_duration")]
    pub fault_duration: Option<u32>,
    /// The nemeses take turns, with so many seconds between one fault and the next, instead of overlapping at random
    #[arg(long, conflicts_with_all = ["nemesis_interval", "time_before_partition"])]
    pub fault_spacing: Option<u32>,
    /// Inject only the first so many faults of the schedule
    #[arg(long)]
    pub max_faults: Option<usize>,
    /// Seconds that one mix of faults of the nemesis `all` lasts
    #[arg(long, default_value_t = 30.0)]
    pub mix_period: f64,
    /// Milliseconds that a publisher waits for its confirm
    #[arg(long, default_value_t = 5000)]
    pub publish_confirm_timeout: u64,
    /// Publishes that a publisher has open at once
    #[arg(long, default_value_t = 1)]
    pub pipeline: usize,
    /// Seconds that a healed cluster may take until all is well
    #[arg(long, default_value_t = 60)]
    pub recovery_limit: u64,
    /// Everything random follows from it
    #[arg(long)]
    pub seed: Option<u64>,
    /// The nodes' program: warren, or RabbitMQ's rabbitmq-server [default: the warren beside this program; with
    /// --workload or --nemesis, target/release/warren-tested if it exists]
    #[arg(long, default_value = "target/release/warren-tested", hide_default_value = true)]
    pub bin: PathBuf,
    /// Your configuration file; the nodes get its keys for queues, replication, limits and timeouts
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Your exported definitions; the nodes import their topology and policies, and your queues get a load
    #[arg(long)]
    pub definitions: Option<PathBuf>,
    /// Use no test features, even if the program has them
    #[arg(long)]
    #[serde(default)]
    pub black_box: bool,
    /// The previous release, for rolling upgrades; it needs no test features
    #[arg(long)]
    pub old_bin: Option<PathBuf>,
    /// The network between the nodes
    #[arg(long, value_enum, default_value_t = NetKind::Auto)]
    pub net: NetKind,
    /// The nodes' disks
    #[arg(long, value_enum, default_value_t = DiskKind::Auto)]
    pub disk: DiskKind,
    /// Members of each queue's group; all nodes by default
    #[arg(long)]
    pub replicas: Option<usize>,
    /// How queues are consumed
    #[arg(long, value_enum, default_value_t = ConsumerKind::Mixed)]
    pub consumer: ConsumerKind,
    /// How registers are read
    #[arg(long, value_enum, default_value_t = Reads::Linearizable)]
    pub reads: Reads,
    /// Further options of every node: --unsafe-no-fsync for example
    #[arg(long, allow_hyphen_values = true)]
    pub node_option: Vec<String>,
    /// A line of every node's configuration file, KEY=VALUE
    #[arg(long)]
    #[serde(default)]
    pub node_setting: Vec<String>,
    /// Require mutual TLS between the nodes
    #[arg(long)]
    #[serde(default)]
    pub peer_tls: bool,
    /// A failpoint of one node, NODE:NAME=ACTION, set when faults begin
    #[arg(long)]
    pub failpoint: Vec<String>,
    /// What the verdict must be, and by which checkers: valid, unknown, or invalid:total-queue
    #[arg(long, default_value = "valid")]
    pub expect: Expect,
    /// Where results go
    #[arg(long, default_value = "store")]
    pub store: PathBuf,
    /// Leave the nodes running at the end
    #[arg(long)]
    pub leave_running: bool,
    /// Keep the nodes' data
    #[arg(long)]
    pub keep_data: bool,
}

impl Options {
    /// What it is, in a few words.
    pub fn title(&self) -> String {
        let workload = self.workload.join(",");
        let nemesis = self.nemesis.join(",");
        let title = format!("{workload} + {nemesis}, {} nodes, {} s", self.nodes, self.time_limit);
        let extras = [&self.node_option[..], &self.node_setting].concat();
        if extras.is_empty() { title } else { format!("{title}, {}", extras.join(" ")) }
    }

    /// The command that makes this run again: what differs from the defaults.
    pub fn command_line(&self) -> String {
        format!("warren-jepsen run {}", self.arguments().join(" "))
    }

    /// The arguments of that command.
    pub fn arguments(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut say = |name: &str, value: String, default: &str| {
            if value != default {
                words.push(format!("--{name}={value}"));
            }
        };
        say("workload", self.workload.join(","), "");
        say("nemesis", self.nemesis.join(","), "none");
        say("nodes", self.nodes.to_string(), "3");
        say("time-limit", self.time_limit.to_string(), "60");
        say("calm", self.calm.to_string(), "15");
        say("rate", self.rate.to_string(), "50");
        say("concurrency", self.concurrency.clone(), "2n");
        say("nemesis-interval", self.nemesis_interval.to_string(), "10");
        say("time-before-partition", self.time_before_partition.to_string(), "10");
        say("partition-duration", self.partition_duration.to_string(), "10");
        say("mix-period", self.mix_period.to_string(), "30");
        say("publish-confirm-timeout", self.publish_confirm_timeout.to_string(), "5000");
        say("pipeline", self.pipeline.to_string(), "1");
        say("recovery-limit", self.recovery_limit.to_string(), "60");
        say("net", word(self.net), "auto");
        say("disk", word(self.disk), "auto");
        say("consumer", word(self.consumer), "mixed");
        say("reads", word(self.reads), "linearizable");
        say("expect", self.expect.to_string(), "valid");
        say("bin", self.bin.display().to_string(), "");
        say("store", self.store.display().to_string(), "store");
        for (name, path) in [("old-bin", &self.old_bin), ("config", &self.config), ("definitions", &self.definitions)] {
            say(name, path.as_ref().map_or(String::new(), |path| path.display().to_string()), "");
        }
        say("fault-duration", self.fault_duration.map_or(String::new(), |seconds| seconds.to_string()), "");
        say("fault-spacing", self.fault_spacing.map_or(String::new(), |seconds| seconds.to_string()), "");
        say("max-faults", self.max_faults.map_or(String::new(), |number| number.to_string()), "");
        say("replicas", self.replicas.map_or(String::new(), |number| number.to_string()), "");
        self.node_option.iter().for_each(|option| say("node-option", option.clone(), ""));
        self.node_setting.iter().for_each(|line| say("node-setting", line.clone(), ""));
        self.failpoint.iter().for_each(|failpoint| say("failpoint", failpoint.clone(), ""));
        say("seed", self.seed.map_or(String::new(), |seed| seed.to_string()), "");
        words.extend(self.black_box.then(|| "--black-box".to_owned()));
        words.extend(self.peer_tls.then(|| "--peer-tls".to_owned()));
        words
    }

    /// Processes of each workload. An error says what is wrong with the option.
    pub fn processes(&self) -> Result<usize, OptionsError> {
        let text = self.concurrency.trim();
        let (digits, times) = match text.strip_suffix('n') {
            Some(digits) => (digits, self.nodes),
            None => (text, 1),
        };
        match digits.parse::<usize>() {
            Ok(number) if (1..=1000).contains(&(number * times)) => Ok(number * times),
            _ => Err(OptionsError::InvalidConcurrency { text: text.to_owned() }),
        }
    }

    /// Time of work and faults.
    pub fn time_limit(&self) -> Duration {
        Duration::from_secs(self.time_limit)
    }

    /// Time in which faults come and go: clients work on for the rest of it.
    pub fn faults_limit(&self) -> Duration {
        let time = self.time_limit();
        time - Duration::from_secs(self.calm).min(time / 2)
    }

    /// Time that a publisher waits for its confirm.
    pub fn confirm_timeout(&self) -> Duration {
        Duration::from_millis(self.publish_confirm_timeout)
    }

    /// Members that a queue is declared with.
    pub fn replicas(&self) -> usize {
        self.replicas.unwrap_or(self.nodes).min(self.nodes)
    }

    /// Members of the queue of `queue-three`.
    pub fn few_replicas(&self) -> usize {
        self.replicas().min(3)
    }

    /// Mean pause of one process between two operations.
    pub fn pause(&self) -> Duration {
        Duration::from_secs_f64(1.0 / self.rate.clamp(0.01, 100_000.0))
    }
}

/// A choice as it is typed.
fn word(choice: impl ValueEnum) -> String {
    choice.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct Run {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn a_run_can_be_made_again_from_its_command() {
        let typed = "--workload=queue,sac --nodes=5 --peer-tls --rate=2.5 --disk=xfs --node-option=--unsafe-no-fsync --expect=invalid:order,logs --seed=7 --config=a --definitions=b --fault-duration=3 --fault-spacing=4 --max-faults=1";
        let options = Run::parse_from(typed.split(' ')).options;
        let line = options.command_line();
        assert!(line.ends_with("--seed=7 --peer-tls") && !line.contains("time-limit"), "{line}");
        let again = Run::parse_from(line.split(' ').skip(2)).options;
        assert_eq!(serde_json::to_value(again).unwrap(), serde_json::to_value(options).unwrap());
    }

    #[test]
    fn a_verdict_may_be_expected_of_certain_checkers() {
        let parsed = |text: &str| text.parse::<Expect>();
        let control = parsed("invalid:total-queue,recovery").unwrap();
        assert_eq!((control.verdict, control.by.len()), (Validity::Invalid, 2));
        for text in ["valid", "unknown", "invalid", "invalid:total-queue,recovery"] {
            assert_eq!(parsed(text).unwrap().to_string(), text);
        }
        assert!(parsed("wrong").is_err() && parsed("valid:order").is_err());
    }

    #[test]
    fn processes_are_a_number_or_a_multiple_of_the_nodes() {
        let with = |text: &str| Run::parse_from(["--concurrency", text]).options.processes();
        assert_eq!((with("2n"), with("5")), (Ok(6), Ok(5)));
        assert!(with("0").is_err() && with("x").is_err() && with("500n").is_err());
    }
}

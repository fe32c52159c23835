//! The command line of `warren transfer`.

use std::path::PathBuf;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use clap::ValueEnum;
use fancy_regex::Regex;
use warren_metastore::pcre;

use super::Transfer;
use super::limits::TARGET_API;
use crate::amqp::Amqp;
use crate::api::{Api, Name, TIMEOUT, path};
use crate::cli::{Console, mapping, seconds};
use crate::error::{Error, Result, Status};
use crate::http::{self, Flags};

const MAX_ACTIVE: usize = 50;

#[derive(Clone, Copy, ValueEnum)]
enum Action {
    /// Disables federation, drains the queues, and restores federation
    Run,
    /// Shows the disabled upstreams and the queues
    Status,
    /// Restores federation, whatever is left
    #[value(alias = "abort")]
    Restore,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Prefer {
    Original,
    Copy,
}

#[derive(Clone, Copy, Default, PartialEq, ValueEnum)]
pub enum Format {
    #[default]
    Text,
    Json,
    None,
}

/// Drains federated queues into another cluster.
#[derive(clap::Args)]
pub struct TransferCommand {
    #[arg(default_value = "run")]
    action: Action,
    /// The source's HTTP API, or else HTTP_SOURCE_CLUSTER
    #[arg(long, value_name = "URL")]
    source: Option<String>,
    /// An administrator, unless the URL or HTTP_SOURCE_CREDENTIALS has USER:PASSWORD
    #[arg(long, value_name = "USER", requires = "source_password_file")]
    source_user: Option<String>,
    /// A file with that user's password; - is standard input
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// Trusts these PEM certificates for the source and for --target-api
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The source as `amqp://USER:PASSWORD@HOST:PORT`, or else AMQP_SOURCE_CLUSTER; by default, on the host of --source
    #[arg(long, value_name = "URI")]
    source_amqp: Option<String>,
    /// The target as `amqp://USER:PASSWORD@HOST:PORT`, or else AMQP_TARGET_CLUSTER
    #[arg(long, value_name = "URI")]
    target: Option<String>,
    /// The HTTP API of a target that is RabbitMQ or Warren 0.3, to check its policies; or else HTTP_TARGET_CLUSTER
    #[arg(long, value_name = "URL")]
    target_api: Option<String>,
    #[command(flatten)]
    options: Options,
}

#[derive(Clone, Default, clap::Args)]
pub struct Options {
    /// Limits the transfer to this virtual host; repeatable
    #[arg(long)]
    pub vhost: Vec<String>,
    /// Limits the transfer to queues that match
    #[arg(long, value_name = "REGEX", value_parser = |text: &str| pcre::compile_filter(text, Regex::new))]
    pub queue_pattern: Option<Regex>,
    /// Also drains queues that are not federated
    #[arg(long)]
    pub all_queues: bool,
    /// Sends everything to this queue; also TARGET_QUEUE
    #[arg(long, value_name = "NAME")]
    pub target_queue: Option<String>,
    /// Sends to another virtual host; repeatable
    #[arg(long, value_name = "OLD=NEW", value_parser = mapping)]
    pub target_vhost_map: Vec<(String, String)>,
    /// Which to keep if an upstream and its saved copy differ
    #[arg(long)]
    pub prefer: Option<Prefer>,
    /// Takes an upstream NAME-to-restore for the saved copy of NAME
    #[arg(long)]
    pub adopt_script_copies: bool,
    /// Also disables upstreams of federated exchanges, which miss messages meanwhile
    #[arg(long)]
    pub interrupt_exchanges: bool,
    /// Uses target queues although their type or arguments differ
    #[arg(long)]
    pub allow_different_queues: bool,
    /// Changes nothing, and shows the first round
    #[arg(long)]
    pub dry_run: bool,
    /// Stops after one round of work
    #[arg(long)]
    pub once: bool,
    #[command(flatten)]
    pub pace: Pace,
    /// The transfer is the drain of a cutover, which copies streams itself. The source has no clients then, so a queue
    /// that does not shrink counts as failing: its link holds messages that the target refuses.
    #[arg(skip)]
    pub is_cutover: bool,
    /// Compare the message TTLs of source and target queues, even if the queues are allowed to differ otherwise.
    #[arg(skip)]
    pub compares_lifetimes: bool,
    /// The certificates for a source whose AMQP address is not given.
    #[arg(skip)]
    pub source_ca_file: Option<String>,
}

#[derive(Clone, Default, clap::Args)]
pub struct Pace {
    /// Queues in a round: MAX_ACTIVE_SHOVEL_COUNT, or 50
    #[arg(long, value_name = "COUNT")]
    max_active: Option<std::num::NonZeroUsize>,
    /// Pause between rounds
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub interval: Duration,
    /// How long a queue must be reported empty: more than the source's statistics interval
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub settle: Duration,
    /// Gives up after so many rounds in which only failing queues are left
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub attempts: u32,
    /// Gives up after this time
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub deadline: Option<Duration>,
    /// Also moves messages that lose their user_id, deaths or routing keys, where the target cannot keep them
    #[arg(long)]
    pub allow_changed_messages: bool,
    /// What each round prints
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub progress: Format,
}

impl Pace {
    pub fn max_active(&self) -> usize {
        self.max_active.map_or(MAX_ACTIVE, usize::from)
    }
}

impl Options {
    pub fn covers(&self, vhost: &str) -> bool {
        self.vhost.is_empty() || self.vhost.iter().any(|name| name == vhost)
    }

    pub fn matches(&self, queue: &str) -> bool {
        self.queue_pattern.as_ref().is_none_or(|pattern| pattern.is_match(queue).unwrap_or(false))
    }

    pub fn queues_may_differ(&self) -> bool {
        self.allow_different_queues || self.target_queue.is_some()
    }

    pub fn lifetimes_may_differ(&self) -> bool {
        self.queues_may_differ() && !self.compares_lifetimes
    }

    /// Where a queue's messages go.
    pub fn target_of(&self, (vhost, name): &Name) -> Name {
        let mapped = self.target_vhost_map.iter().find(|(old, _)| old == vhost).map_or(vhost, |(_, new)| new);
        (mapped.clone(), self.target_queue.as_ref().unwrap_or(name).clone())
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl TransferCommand {
    /// Runs the command and returns its exit status. A message on `stop` ends it after the current round.
    pub fn run(&self, stop: &Receiver<()>, console: &mut Console<'_>) -> Status {
        self.try_run(stop, console).unwrap_or_else(|error| {
            console.note(&format!("Error: {error}"));
            error.status()
        })
    }

    fn try_run(&self, stop: &Receiver<()>, console: &mut Console<'_>) -> Result<Status> {
        let options = self.with_environment()?;
        let api = Api::connect(self.source()?)?;
        let mut transfer = Transfer::new(&api, &options, stop, console);
        match self.action {
            Action::Run => {
                let target = self.target.clone().or_else(|| variable("AMQP_TARGET_CLUSTER"));
                let target = target.ok_or_else(|| Error::usage("--target", "is required"))?;
                let source = self.source_amqp.clone().or_else(|| variable("AMQP_SOURCE_CLUSTER"));
                let source = source.map(|uri| Amqp::new(&uri, "--source-amqp")).transpose()?;
                if let Some(url) = self.target_api.clone().or_else(|| variable("HTTP_TARGET_CLUSTER")) {
                    let ca_file = self.ca_file.as_deref().filter(|_| url.starts_with("https:"));
                    transfer.target_api =
                        Some(Api::connect(http::Api::new(&TARGET_API, &url, None, ca_file, TIMEOUT)?)?);
                }
                transfer.run(source, &mut Amqp::new(&target, "--target")?)
            }
            Action::Status => transfer.status().map(|()| Status::Ok),
            Action::Restore => transfer.restore().and_then(|()| transfer.abandon_accounts()).map(|()| Status::Ok),
        }
    }

    fn with_environment(&self) -> Result<Options> {
        const COUNT: &str = "MAX_ACTIVE_SHOVEL_COUNT";
        let mut options = self.options.clone();
        options.source_ca_file = self.ca_file.as_ref().map(|file| file.display().to_string());
        options.target_queue = options.target_queue.or_else(|| variable("TARGET_QUEUE"));
        if let (None, Some(count)) = (options.pace.max_active, variable(COUNT)) {
            options.pace.max_active =
                Some(count.parse().map_err(|_| Error::usage(COUNT, "expected a positive number"))?);
        }
        Ok(options)
    }

    fn source(&self) -> Result<http::Api> {
        let url = self.source.clone().or_else(|| variable("HTTP_SOURCE_CLUSTER"));
        let url = url.ok_or_else(|| Error::usage("--source", "is required"))?;
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", &url));
        let credentials = match (&self.source_user, variable("HTTP_SOURCE_CREDENTIALS")) {
            (Some(user), _) => path(&[user]) + "@",
            (None, Some(pair)) if !rest.contains('@') => pair.replace('%', "%25") + "@",
            (None, _) => String::new(),
        };
        let password_file = self
            .source_password_file
            .clone()
            .map(|file| if file.as_os_str() == "-" { "/dev/stdin".into() } else { file });
        let flags = Flags { url: "--source", password_file: "--source-password-file", ca_file: "--ca-file" };
        http::Api::new(
            &flags,
            &format!("{scheme}://{credentials}{rest}"),
            password_file.as_deref(),
            self.ca_file.as_deref(),
            TIMEOUT,
        )
    }
}

//! The phases of a run: nodes start, clients work, faults come and go, everything is healed, and the cluster has to be
//! well again before the last reads.

pub(crate) mod directory;
mod gate;
mod metrics;
pub(crate) mod progress;
mod remains;
mod skip;
pub(crate) mod stalls;
mod user_files;
pub(crate) mod warm_up;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::analysis::{Results, Skipped, TestInfo};
use crate::check::conditions::FLAGS_OFF;
use crate::cluster::tls::require_peer_tls;
use crate::cluster::{Cluster, Program, Settings, is_program};
use crate::context::Context;
use crate::history::Recorder;
use crate::host::{self, Ability, Host, doctor, netns};
use crate::nemesis::{self, Driver};
use crate::options::{Options, OptionsError};
use crate::random::Streams;
use crate::report;
use crate::workload::{self, Bystanders, Definitions, Workload};

pub use directory::utc;

/// Time without faults after the clients began.
const QUIET: Duration = Duration::from_secs(5);
/// Longest time that a node may take until it serves clients for the first time.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// Longest time that a client may take to end when it is told to.
const CLIENT_LIMIT: Duration = Duration::from_secs(30);
/// Longest time that faults may take beyond the time of the run: an operator's command may wait for a minute.
const FAULTS_LIMIT: Duration = Duration::from_secs(120);
/// Longest time that the last reads may take.
const FINISH_LIMIT: Duration = Duration::from_secs(120);
/// Longest time that the import of the user's definitions may take.
const IMPORT_LIMIT: Duration = Duration::from_secs(300);

/// Data of a run that ended otherwise than expected are kept unless they are more than this, in bytes.
const MOST_DATA: u64 = 256 << 20;

/// Why a run was not made, or not to its end.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub enum Failure {
    /// What was asked for makes no sense.
    Arguments(String),
    /// The host or the program lacks what the run needs.
    Lacking(String),
    /// The harness failed.
    Harness(String),
}

impl From<OptionsError> for Failure {
    fn from(error: OptionsError) -> Self {
        Failure::Arguments(error.to_string())
    }
}

impl From<user_files::FileError> for Failure {
    fn from(error: user_files::FileError) -> Self {
        Failure::Arguments(error.to_string())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Harness(error.to_string())
    }
}

impl From<workload::Broken> for Failure {
    fn from(broken: workload::Broken) -> Self {
        Failure::Harness(broken.to_string())
    }
}

/// A run that was made and judged.
#[derive(Debug)]
pub struct Made {
    /// Where everything about it is.
    pub directory: PathBuf,
    /// What it was judged.
    pub results: Results,
}

/// What a run tests: a program, with the usable part of the user's files.
struct Subject {
    program: Program,
    configuration: Vec<String>,
    definitions: Option<Value>,
    skipped: Skipped,
}

impl Subject {
    /// Also takes out of the options what the program cannot do.
    fn load(options: &mut Options) -> Result<Subject, Failure> {
        if !is_program(&options.bin) {
            return Err(Failure::Arguments(format!("--bin: {} is no program", options.bin.display())));
        }
        let program = match Program::detect(&options.bin) {
            Ok(Program::Tested) if options.black_box => Program::Release,
            Ok(program) => program,
            Err(error) => return Err(Failure::Arguments(format!("--bin {}: {error}", options.bin.display()))),
        };

        let mut skipped = skip::restrict(options, program)?;
        let configuration =
            options.config.as_ref().map(|path| user_files::configuration(path, &mut skipped)).transpose()?;
        let definitions =
            options.definitions.as_ref().map(|path| user_files::definitions(path, &mut skipped)).transpose()?;
        Ok(Subject { program, configuration: configuration.unwrap_or_default(), definitions, skipped })
    }
}

/// Makes a run and judges it. The seed must have been chosen.
pub async fn run(mut options: Options) -> Result<Made, Failure> {
    options.workload = workload::expanded(&options.workload)?;
    let subject = Subject::load(&mut options)?;
    let seed = options.seed.unwrap_or_default();
    let streams = Streams::new(seed);
    let workloads = workloads(&options)?;
    let plan = nemesis::plan(&options, &streams)?;
    if options.nodes == 0 || options.nodes > 9 {
        return Err(Failure::Arguments("--nodes takes 1 to 9".to_owned()));
    }

    println!("Testing {}: {}", options.bin.display(), options.title());
    let kind = format!("{}+{}", options.workload.join(","), options.nemesis.join(","));
    let directory = directory::create(&options.store, &kind, seed)?;
    std::fs::create_dir(directory.join("nodes"))?;
    let spare = if nemesis::joins(&options) || options.workload.iter().any(|name| name == "members") {
        nemesis::SPARE
    } else {
        0
    };
    let host = host::open(&host::Wanted {
        net: options.net,
        disk: options.disk,
        nodes: options.nodes + spare,
        directory: directory.clone(),
    })
    .await
    .map_err(|error| Failure::Lacking(error.to_string()))?;
    let stays = options.leave_running;
    let made = on_host(options, subject, streams, workloads, plan, &directory, &host).await;
    if stays && made.is_ok() {
        host.stay();
        println!("The nodes are left running; `warren-jepsen clean` ends and removes them.");
        return Ok(Made { directory, results: made? });
    }
    let closed = host.close().await;
    let results = made?;
    closed?;
    Ok(Made { directory, results })
}

pub(crate) fn workloads(options: &Options) -> Result<Vec<Arc<dyn Workload>>, Failure> {
    options.processes()?;
    let find =
        |name: &String| workload::by_name(name, options).ok_or_else(|| Failure::Arguments(workload::unknown(name)));
    options.workload.iter().map(find).collect()
}

/// Fails before any node starts if the host cannot inject one of the run's faults.
fn check_abilities(host: &Host, options: &Options) -> Result<(), Failure> {
    let needed = nemesis::needs(&options.nemesis);
    let lacking: Vec<_> = needed.iter().filter(|ability| !host.can(**ability)).collect();
    if !lacking.is_empty() {
        return Err(Failure::Lacking(format!("the host cannot do {lacking:?} with {} and {}", host.net, host.disk)));
    }

    // Namespaces that `--net` asks for can be created without iptables, which only the first fault would miss.
    let filtered: &[Ability] = match host.net {
        "proxy" => &[],
        "tap" => &[Ability::Reject],
        _ => &[Ability::Cut, Ability::CutClients, Ability::Reject, Ability::Loss],
    };
    if needed.iter().any(|ability| filtered.contains(ability)) {
        netns::check_support().map_err(|error| {
            Failure::Lacking(format!("the host cannot filter packets ({error}): install iptables, or use --net proxy"))
        })?;
    }
    Ok(())
}

/// The settings that the faults need.
fn fault_settings(plan: &[nemesis::Planned]) -> Vec<String> {
    // A run that fills a disk is to meet failing writes, and an alarm would stop all publishers before those.
    let fills_a_disk = plan.iter().any(|planned| planned.fault.needs().contains(&Ability::Fill));
    Vec::from_iter(fills_a_disk.then(|| "disk_free_limit.absolute = 0".to_owned()))
}

async fn on_host(
    options: Options,
    subject: Subject,
    streams: Streams,
    mut workloads: Vec<Arc<dyn Workload>>,
    plan: Vec<nemesis::Planned>,
    directory: &std::path::Path,
    host: &Host,
) -> Result<Results, Failure> {
    check_abilities(host, &options)?;
    let Subject { program, configuration, definitions, skipped } = subject;
    if program == Program::RabbitMq && host.net == "proxy" {
        return Err(Failure::Lacking("RabbitMQ nodes need network namespaces".to_owned()));
    }

    let written: Vec<&String> = configuration.iter().chain(&options.node_setting).collect();
    let load = definitions.as_ref().and_then(|definitions| Definitions::new(definitions, &written));
    if let Some(load) = load.filter(|_| program != Program::RabbitMq) {
        workloads.push(Arc::new(load));
    }
    workloads.push(Arc::new(Bystanders::new(options.nodes)));

    // Later lines win, so a workload gets what it depends on whatever the user's file says.
    let mut lines = fault_settings(&plan);
    lines.extend(configuration);
    lines.extend(workloads.iter().flat_map(|workload| workload.settings()).chain(options.node_setting.clone()));
    let has_flags_off = lines.iter().any(|line| line.contains("forced_on_init") && line.contains("-khepri_db"));
    let mut arguments = options.node_option.clone();
    arguments.retain(|argument| !argument.is_empty());
    let mut settings = Settings {
        binary: options.bin.canonicalize()?,
        secret: format!("jepsen-{}", options.seed.unwrap_or_default()),
        program,
        lines,
        arguments,
        directory: directory.join("nodes"),
    };
    if options.peer_tls {
        settings.lines.extend(require_peer_tls(directory, &*host.network, host.disks.len())?);
    }
    let host_facts = json!({"net": host.net, "disk": host.disk, "doctor": doctor::told().await});
    let programs: io::Result<Value> =
        std::iter::once(&options.bin).chain(&options.old_bin).map(|path| program.describe(path)).collect();
    TestInfo { skipped, ..TestInfo::new(&options, host_facts, programs?) }.write(directory)?;

    let cluster = Cluster::lay_out(settings, options.nodes, host.network.clone(), host.disks.clone())?;
    let recorder = Recorder::create(&directory.join("history.jsonl"))?;
    let context = Context::new(options, streams, cluster, recorder, directory.to_owned());
    if has_flags_off {
        context.note(FLAGS_OFF, json!({}));
    }
    let made = phases(&context, &workloads, plan, definitions).await;
    if context.options.leave_running && made.is_ok() {
        context.cluster.nodes.iter().for_each(|node| node.let_go());
    } else {
        stop_nodes(&context).await;
    }
    keep_logs(&context);
    context.recorder.finish()?;
    made?;
    let results =
        report::write(directory).map_err(|error| Failure::Harness(format!("{}: {error}", directory.display())))?;
    let is_riddle = !results.is_as_expected(&context.options.expect) && !context.options.leave_running;
    if context.options.keep_data || is_riddle && data_bytes(&context) <= MOST_DATA {
        keep_data(&context).await?;
    }
    Ok(results)
}

/// Bytes on all disks.
fn data_bytes(context: &Context) -> u64 {
    context.cluster.nodes.iter().map(|node| node.disk.used().unwrap_or(u64::MAX)).fold(0, u64::saturating_add)
}

async fn phases(
    context: &Arc<Context>,
    workloads: &[Arc<dyn Workload>],
    plan: Vec<nemesis::Planned>,
    definitions: Option<Value>,
) -> Result<(), Failure> {
    phase(context, "setup");
    nemesis::prepare(context).map_err(|error| Failure::Lacking(error.to_string()))?;
    context.cluster.start(READY_LIMIT).await?;
    if let Some(definitions) = definitions {
        import(context, &definitions).await?;
    }
    for workload in workloads {
        workload.set_up(context).await?;
    }
    // The previous release has no test service, even if the new program has one.
    if !nemesis::upgrades(&context.options) {
        gate::leaders(context, READY_LIMIT).await.map_err(|error| Failure::Harness(error.to_string()))?;
        gate::save_state(context, "before").await;
    }

    phase(context, "quiet");
    let clients = start_clients(context, workloads)?;
    let shown = progress::show(context.clone());
    let kept = metrics::keep(context.clone());
    let watched = stalls::watch(context.clone());
    if !warm_up::pass(context).await {
        stop_clients(context, clients).await;
        [shown, kept, watched].iter().for_each(AbortHandle::abort);
        return Ok(());
    }

    phase(context, "faults");
    set_failpoints(context).await?;
    let mut driver = Driver::new(plan, context.clone())?;
    let limit = context.options.time_limit() + FAULTS_LIMIT;
    let (carried_out, ()) =
        tokio::join!(stalls::timeout(context, limit, driver.run()), sleep(context.options.faults_limit()));
    // Lifting the last fault can take seconds, which must not shorten the calm in which availability is checked.
    sleep(context.options.time_limit() - context.options.faults_limit()).await;
    if !matches!(carried_out, Ok(Some(_))) {
        context.note("stuck", json!({"nemesis": true}));
    }
    stop_clients(context, clients).await;
    shown.abort();
    kept.abort();

    phase(context, "heal");
    driver.heal().await?;
    phase(context, "gate");
    let well = gate::pass(context, workloads).await;
    gate::save_state(context, "after").await;
    phase(context, "final");
    for workload in workloads {
        finish(context, workload.as_ref()).await?;
    }
    if well {
        remains::record(context).await;
    }
    watched.abort();
    Ok(())
}

/// Makes a workload's last reads, or records that they did not finish.
async fn finish(context: &Arc<Context>, workload: &dyn Workload) -> Result<(), Failure> {
    let began_ns = context.recorder.now();
    let finished = stalls::timeout(context, FINISH_LIMIT, workload.finish(context)).await;
    let (why, is_stalled) = match finished.and_then(Option::transpose) {
        Ok(Some(())) => return Ok(()),
        Ok(None) => ("its time was over".to_owned(), false),
        Err(broken) => {
            // A single command may have timed out in a stall. The rest of the run still deserves its report.
            if !stalls::was_disrupted(context, began_ns).await {
                return Err(broken.into());
            }
            (broken.to_string(), true)
        }
    };

    context.note("unfinished", json!({"workload": workload.name(), "why": why}));
    workload::record_undrained(context, workload.name(), is_stalled, &[]);
    Ok(())
}

pub(crate) fn start_clients(context: &Arc<Context>, workloads: &[Arc<dyn Workload>]) -> Result<JoinSet<()>, Failure> {
    let mut clients = JoinSet::new();
    let asked = context.options.processes()?;
    for workload in workloads {
        for slot in 0..workload.processes(asked) {
            let workload = workload.clone();
            let context = context.clone();
            clients.spawn(async move { workload.process(context, slot).await });
        }
    }
    Ok(clients)
}

/// Tells the clients to stop, and aborts those that do not in time.
pub(crate) async fn stop_clients(context: &Context, mut clients: JoinSet<()>) {
    phase(context, "stop");
    context.stop.cancel();
    let all_ended = async { while clients.join_next().await.is_some() {} };
    let ended = stalls::timeout(context, CLIENT_LIMIT, all_ended).await;
    if !matches!(ended, Ok(Some(()))) {
        context.note("stuck", json!({"clients": clients.len()}));
    }
}

async fn import(context: &Context, definitions: &Value) -> Result<(), Failure> {
    let file = context.directory.join("definitions.json");
    std::fs::write(&file, definitions.to_string())?;
    let file = file.to_string_lossy();
    let mut arguments = vec!["import_definitions", &file];
    // An export may have settings of plugins that Warren lacks. Other programs skip them unasked.
    let is_current = context.options.old_bin.is_none() && !context.cluster.node(0).is_rabbitmq();
    arguments.extend(is_current.then_some("--allow-skips"));
    let imported = context.cluster.node(0).run("ctl", &arguments, IMPORT_LIMIT).await;
    imported.map(drop).map_err(|error| Failure::Arguments(format!("--definitions: {error}")))
}

pub(crate) fn phase(context: &Context, name: &str) {
    progress::say(context, &format!("phase {name}"));
    context.note("phase", json!({"phase": name}));
}

async fn set_failpoints(context: &Context) -> Result<(), Failure> {
    for text in &context.options.failpoint {
        let wrong = || Failure::Arguments(format!("--failpoint takes NODE:NAME=ACTION, not `{text}`"));
        let (node, rest) = text.split_once(':').ok_or_else(wrong)?;
        let (name, action) = rest.split_once('=').ok_or_else(wrong)?;
        let index: usize = node.parse().map_err(|_| wrong())?;
        let node = context.cluster.nodes.get(index.wrapping_sub(1)).ok_or_else(wrong)?;
        let request = warren_proto::test_service::FailpointRequest { name: name.to_owned(), action: action.to_owned() };
        let set = async { node.meta_kv().await?.failpoint(request).await };
        set.await.map_err(|status| Failure::Harness(format!("failpoint {text}: {status}")))?;
        context.note("failpoint", json!({"node": index - 1, "name": name, "action": action}));
    }
    Ok(())
}

async fn stop_nodes(context: &Context) {
    for node in &context.cluster.nodes {
        node.resume();
    }
    let stops = context.cluster.nodes.iter().map(|node| node.terminate(Duration::from_secs(20)));
    futures_util::future::join_all(stops).await;
}

/// How each life of a node ended that nobody asked to end, beside its log.
fn keep_logs(context: &Context) {
    for node in &context.cluster.nodes {
        let deaths: Vec<String> = node.deaths().iter().map(ToString::to_string).collect();
        let path = node.directory().join("deaths.json");
        let _ = std::fs::write(path, json!(deaths).to_string());
    }
}

/// Copies the nodes' data beside their logs.
async fn keep_data(context: &Context) -> io::Result<()> {
    for node in &context.cluster.nodes {
        let mut copy = tokio::process::Command::new("cp");
        copy.args(["-a", "--sparse=always"]).arg(node.disk.directory()).arg(node.directory().join("data"));
        let status = copy.status().await?;
        if !status.success() {
            return Err(io::Error::other(format!("cp of the data of {}: {status}", node.name())));
        }
    }
    Ok(())
}

/// The options of a stored run.
pub fn options_of(directory: &std::path::Path) -> io::Result<Options> {
    TestInfo::read(directory).map(|test| test.options)
}

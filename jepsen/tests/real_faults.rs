//! Faults on real nodes: each has the effect that it is to have, and is over when it is said to be. Needs root, and the
//! node that is tested, `warren-tested`, beside the test program or in `WARREN_TESTED`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use clap::Parser;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use serde_json::{Value, json};
use warren_jepsen::cluster::tls::require_peer_tls;
use warren_jepsen::cluster::{Cluster, Program, Settings};
use warren_jepsen::context::Context;
use warren_jepsen::history::{Actor, Recorder};
use warren_jepsen::host::{self, Cut, Host, NetworkState, Wanted};
use warren_jepsen::nemesis::{
    self, Aim, Blip, Change, ClockStep, Driver, Effect, Fault, Form, Partition, Planned, SPARE, Target,
};
use warren_jepsen::options::Options;
use warren_jepsen::random::Streams;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
}

fn program() -> Option<PathBuf> {
    // A test lies in PROFILE/build/PACKAGE/HASH/out.
    let beside = std::env::current_exe().ok()?.ancestors().nth(5)?.join("warren-tested");
    let path = std::env::var_os("WARREN_TESTED").map_or(beside, PathBuf::from);
    path.exists().then_some(path)
}

/// A cluster of three nodes that runs, with places for more, and a directory for its results.
struct Ground {
    host: Host,
    context: Arc<Context>,
    directory: tempfile::TempDir,
    /// The lines of all plans so far. Each plan begins `net.jsonl` anew.
    journal: Mutex<Vec<Value>>,
}

impl Ground {
    async fn lay_out(line: &str) -> Ground {
        assert!(host::is_root(), "network namespaces and images need root");
        let program = program().expect("`make build` builds warren-tested");
        let directory = tempfile::tempdir().unwrap();
        let options = Line::parse_from(["run", "--bin", program.to_str().unwrap()].into_iter().chain(line.split(' ')));
        let options = options.options;
        let nodes = options.nodes + if nemesis::joins(&options) { SPARE } else { 0 };
        let wanted = Wanted { net: options.net, disk: options.disk, nodes, directory: directory.path().to_owned() };
        let host = host::open(&wanted).await.unwrap();
        let tls = || require_peer_tls(directory.path(), &*host.network, nodes).unwrap();
        let settings = Settings {
            binary: program,
            program: Program::Tested,
            secret: "secret".to_owned(),
            lines: options.peer_tls.then(tls).unwrap_or_default(),
            arguments: Vec::new(),
            directory: directory.path().join("nodes"),
        };
        let cluster = Cluster::lay_out(settings, options.nodes, host.network.clone(), host.disks.clone()).unwrap();
        let recorder = Recorder::create(&directory.path().join("history.jsonl")).unwrap();
        let context = Context::new(options, Streams::new(1), cluster, recorder, directory.path().to_owned());
        let ground = Ground { host, context, directory, journal: Mutex::default() };
        nemesis::prepare(&ground.context).unwrap();
        ground.context.cluster.start(Duration::from_secs(60)).await.unwrap();
        ground.declare("jepsen.queue.0").await;
        ground
    }

    async fn declare(&self, name: &str) {
        let (connection, channel) = self.connect().await;
        channel.queue_declare(name.into(), durable(), quorum()).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
    }

    /// Kills all nodes and starts them again.
    async fn restart(&self) {
        let nodes = &self.context.cluster.nodes;
        self.context.cluster.kill_all().await;
        nodes.iter().for_each(|node| node.start().unwrap());
        for node in nodes {
            node.wait_ready(Duration::from_secs(60)).await.unwrap();
        }
    }

    async fn connect(&self) -> (Connection, Channel) {
        let uri = format!("amqp://guest:guest@{}/%2f", self.context.cluster.node(0).amqp());
        let connection = Connection::connect(&uri, ConnectionProperties::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        (connection, channel)
    }

    /// A message with a time to live of a second goes in time.
    async fn expire(&self, name: &str) {
        let (connection, channel) = self.connect().await;
        let mut arguments = quorum();
        arguments.insert("x-message-ttl".into(), AMQPValue::LongInt(1_000));
        channel.queue_declare(name.into(), durable(), arguments.clone()).await.unwrap();
        channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
        let options = BasicPublishOptions::default();
        let properties = BasicProperties::default();
        channel.basic_publish("".into(), name.into(), options, b"m", properties).await.unwrap().await.unwrap();
        let count =
            async || channel.queue_declare(name.into(), durable(), arguments.clone()).await.unwrap().message_count();
        let deadline = Instant::now() + Duration::from_secs(60);
        while count().await > 0 {
            assert!(Instant::now() < deadline, "the message does not expire");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        connection.close(200, "".into()).await.unwrap();
    }

    /// Carries faults out, each for so many seconds at most and once the cluster has recovered from the one before.
    /// Returns what became of each, by its id.
    async fn carry_out(&self, faults: Vec<(&str, u64, Fault)>) -> BTreeMap<String, Effect> {
        let mut effects = BTreeMap::new();
        for (id, seconds, fault) in faults {
            println!("waiting to begin {id}");
            while !effects.is_empty() && !self.has_recovered().await {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            effects.extend(self.carry_out_plan(vec![planned(id, 0, seconds, fault)]).await);
        }
        effects
    }

    /// Whether the metadata and the queue each have a leader, whose members all vote and have applied its whole log.
    async fn has_recovered(&self) -> bool {
        let cluster = &self.context.cluster;
        let states = cluster.groups(false).await;
        ["metadata", "//jepsen.queue.0"].into_iter().all(|name| {
            let on = |node| states.iter().find(|(at, _)| *at == node)?.1.iter().find(|group| group.name == name);
            let leader = cluster.members().into_iter().filter_map(on).find(|group| group.role == "leader");
            leader.is_some_and(|leader| {
                let mut members = leader.members.iter().map(|member| on(cluster.index_of(member)?));
                members
                    .all(|own| own.is_some_and(|own| own.role != "learner" && own.applied_index == leader.last_index))
            })
        })
    }

    fn journal(&self) -> Vec<Value> {
        self.journal.lock().unwrap().clone()
    }

    async fn carry_out_plan(&self, plan: Vec<Planned>) -> BTreeMap<String, Effect> {
        let mut driver = Driver::new(plan, self.context.clone()).unwrap();
        driver.run().await;
        driver.heal().await.unwrap();
        for index in self.context.cluster.members() {
            assert!(self.context.cluster.node(index).responds().await, "node {} did not come back", index + 1);
        }

        let text = std::fs::read_to_string(self.directory.path().join("net.jsonl")).unwrap();
        self.journal.lock().unwrap().extend(text.lines().map(|line| line.parse::<Value>().unwrap()));
        driver.effects().iter().map(|(planned, effect)| (planned.id.clone(), effect.clone())).collect()
    }
}

fn quorum() -> FieldTable {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments
}

fn durable() -> QueueDeclareOptions {
    QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() }
}

/// Ends the nodes and removes what was made for them, also when a test fails.
impl Drop for Ground {
    fn drop(&mut self) {
        tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(async {
                for node in &self.context.cluster.nodes {
                    let _ = node.disk.thaw().await;
                }
                self.context.cluster.kill_all().await;
                if let Err(error) = self.host.close().await {
                    eprintln!("not all that was made for the test is removed: {error}");
                }
            });
        });
    }
}

fn planned(id: &str, at_ms: u64, seconds: u64, fault: Fault) -> Planned {
    Planned {
        id: id.to_owned(),
        nemesis: id.to_owned(),
        at: Duration::from_millis(at_ms),
        lasts: Duration::from_secs(seconds),
        optional: false,
        fault,
    }
}

fn one() -> Target {
    Target { aim: Aim::One, order: vec![1, 2, 0], exact: true }
}

fn leader() -> Target {
    Target { aim: Aim::Leader, order: vec![0, 1, 2], exact: true }
}

fn partition(form: Form, front: Option<Aim>, how: Cut) -> Partition {
    Partition { form, order: vec![2, 0, 1], front, how }
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_of_processes_disks_and_clocks_have_their_effects_and_end() {
    let ground = Ground::lay_out("--nodes 3 --nemesis clock --recovery-limit 90").await;
    let all = Target { aim: Aim::All, order: vec![0, 1, 2], exact: true };
    let jump = ClockStep { ahead_ms: 3_600_000, rate: 1.0, lasts_ms: 0 };
    let drift = ClockStep { ahead_ms: 0, rate: 2.0, lasts_ms: 0 };
    let effects = ground
        .carry_out(vec![
            ("kill", 2, Fault::Kill { target: one() }),
            ("pause-leader", 2, Fault::Pause { target: leader() }),
            ("clock-jump", 3, Fault::Clock { target: leader(), steps: vec![jump] }),
            ("clock-drift", 3, Fault::Clock { target: all.clone(), steps: vec![drift] }),
            ("disk-stall", 2, Fault::DiskStall { target: one() }),
            ("disk-full", 3, Fault::DiskFull { target: one() }),
            ("disk-slow", 3, Fault::DiskSlow { target: leader(), by_ms: 300 }),
            ("power-loss", 2, Fault::PowerLoss { target: one() }),
            ("power-loss-then-pause", 3, Fault::PowerLossThenPause { order: vec![2, 1, 0] }),
            ("power-loss-all", 1, Fault::PowerLoss { target: all }),
            ("kill-all-outdated", 14, Fault::Outdated { order: vec![2, 0, 1] }),
            ("power-loss-leader-last", 4, Fault::PowerLossLeaderLast { order: vec![1, 2, 0], by_ms: 200 }),
        ])
        .await;
    for (id, effect) in &effects {
        assert_eq!(*effect, Effect::Effective, "{id}");
    }
    assert_eq!(effects.len(), 12);
    let records = ground.context.recorder.finish().unwrap();
    let faults: Vec<_> = records.iter().filter(|record| record.value["id"].is_string()).collect();
    assert_eq!(faults.len(), 24, "each has a start and a stop");
    assert!(faults.iter().all(|record| record.process == Actor::Nemesis && record.value["effective"] == true));
}

/// Nodes that start with their clocks an hour ahead leave that in their logs, whose time never goes back.
#[tokio::test(flavor = "multi_thread")]
async fn declarations_are_taken_and_messages_expire_after_clocks_were_an_hour_ahead() {
    let ground = Ground::lay_out("--nodes 3 --nemesis clock").await;
    let target = Target { aim: Aim::All, order: vec![0, 1, 2], exact: true };
    let steps = vec![ClockStep { ahead_ms: 3_600_000, rate: 1.0, lasts_ms: 0 }];
    let clock = ground.carry_out(vec![("clock", 15, Fault::Clock { target, steps })]);
    let during = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        ground.restart().await;
        ground.declare("ahead").await;
    };
    let (effects, ()) = tokio::join!(clock, during);
    assert_eq!(effects["clock"], Effect::Effective);
    ground.restart().await;
    ground.declare("afterwards").await;
    ground.expire("expires").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_seen_by_probes_and_one_that_is_flushed_is_found_out() {
    let ground = Ground::lay_out("--nodes 3 --nemesis partition-halves").await;
    let blips = vec![Blip { cut_ms: 900, pause_ms: 300 }, Blip { cut_ms: 200, pause_ms: 300 }];
    let effects = ground
        .carry_out(vec![
            ("halves", 2, Fault::Partition(partition(Form::Halves, None, Cut::Drop))),
            ("leader", 2, Fault::Partition(partition(Form::Alone, Some(Aim::MetaLeader), Cut::Reject))),
            ("deaf", 2, Fault::Partition(partition(Form::Deaf(1), None, Cut::Drop))),
            ("ring", 2, Fault::Partition(partition(Form::Ring, None, Cut::Drop))),
            ("blip", 4, Fault::Blips { partition: partition(Form::Halves, None, Cut::Drop), blips }),
            ("flushed", 2, Fault::Flushed(partition(Form::Halves, None, Cut::Drop))),
            ("clients", 2, Fault::Clients { target: one() }),
            ("slow", 2, Fault::Bandwidth { target: one(), bits: 256_000 }),
        ])
        .await;
    for (id, effect) in &effects {
        match id.as_str() {
            "flushed" => assert!(matches!(effect, Effect::Without(why) if why.contains("3 -> 1 passes")), "{effect:?}"),
            _ => assert_eq!(*effect, Effect::Effective, "{id}"),
        }
    }
    assert_eq!(effects.len(), 8);
    let lines = ground.journal();
    let deaf = lines.iter().find(|line| line["id"] == "deaf" && line["action"] == "start").unwrap();
    let passes = |from: usize, to: usize| {
        deaf["probes"].as_array().unwrap().iter().find(|row| row[0] == from && row[1] == to).unwrap()[2] == true
    };
    assert!(!passes(0, 2) && !passes(1, 2) && passes(2, 0) && passes(2, 1) && passes(0, 1) && passes(1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_that_overlap_are_together_in_force_and_a_second_one_takes_another_node() {
    let ground = Ground::lay_out("--nodes 3 --nemesis kill,pause").await;
    let planned = |id, at_ms, fault| planned(id, at_ms, 4, fault);
    let cut = |order| Partition { form: Form::Alone, order, front: None, how: Cut::Drop };
    // Nobody leads with two nodes away.
    let whoever = Target { aim: Aim::MetaLeader, order: vec![1, 2, 0], exact: false };
    let effects = ground
        .carry_out_plan(vec![
            planned("first", 0, Fault::Partition(cut(vec![0, 1, 2]))),
            planned("second", 1500, Fault::Partition(cut(vec![1, 2, 0]))),
            planned("pause", 100, Fault::Pause { target: one() }),
            planned("kill", 500, Fault::Kill { target: one() }),
            planned("all", 1000, Fault::Kill { target: Target { aim: Aim::All, order: vec![0], exact: true } }),
            planned("rest", 1500, Fault::Kill { target: whoever }),
        ])
        .await;
    for id in ["first", "second", "pause", "kill", "rest"] {
        assert_eq!(effects[id], Effect::Effective, "{id}");
    }
    assert!(matches!(&effects["all"], Effect::Left(why) if why == "only 1 of 3 nodes are at hand"), "{effects:?}");
    let lines = ground.journal();
    let targets =
        |id: &str| lines.iter().find(|line| line["id"] == id && line["action"] == "start").unwrap()["targets"].clone();
    let nodes = ["pause", "kill", "rest"].map(targets);
    assert_eq!(nodes, [[1], [2], [0]].map(|nodes| serde_json::json!(nodes)));

    ground.context.cluster.kill_all().await;
    let effects = ground.carry_out(vec![("rolling", 4, Fault::Rolling { order: vec![0, 1, 2] })]).await;
    assert!(matches!(effects["rolling"], Effect::Left(_)), "{effects:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_faults_are_carried_out_and_members_change_one_at_a_time() {
    let ground = Ground::lay_out("--nodes 3 --nemesis member --recovery-limit 90").await;
    let order = vec![2, 1, 0];
    let member = |change| Fault::Member { candidates: vec![change], order: vec![3, 2, 4, 1, 0] };
    let effects = ground
        .carry_out(vec![
            ("transfer", 6, Fault::Transfer { order: order.clone() }),
            ("drain", 4, Fault::Drain { target: leader() }),
            ("flag", 2, Fault::Flags { order: order.clone() }),
            // These end as soon as they are done.
            ("rolling-restart", 300, Fault::Rolling { order }),
            ("join", 300, member(Change::Join)),
            ("remove", 300, member(Change::Remove)),
            ("add", 300, member(Change::Add)),
            ("forget", 300, member(Change::Forget)),
            ("forget-again", 5, member(Change::Forget)),
            ("expand", 300, member(Change::Expand)),
            ("decommission", 300, member(Change::Decommission)),
        ])
        .await;
    for (id, effect) in &effects {
        match id.as_str() {
            "forget-again" => assert_eq!(*effect, Effect::Left("no change of members is possible".to_owned())),
            _ => assert_eq!(*effect, Effect::Effective, "{id}"),
        }
    }
    assert_eq!(effects.len(), 11);
    let lines = ground.journal();
    for id in ["join", "remove", "add", "forget", "expand", "decommission"] {
        let stop = lines.iter().find(|line| line["id"] == id && line["action"] == "stop").unwrap();
        assert_eq!(stop["done"], true, "{stop}");
    }
    assert_eq!(ground.context.cluster.members(), [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_catches_up_before_the_next_is_wiped_and_a_failed_sync_ends_a_node() {
    let ground = Ground::lay_out("--nodes 3 --nemesis wipe --recovery-limit 90").await;
    let effects = ground.carry_out(vec![("disk-eio", 6, Fault::DiskFailure { target: leader() })]).await;
    assert!(matches!(effects["disk-eio"], Effect::Effective | Effect::Without(_)), "{effects:?}");
    let effects = ground
        .carry_out_plan(vec![
            planned("wipe", 0, 1, Fault::Wipe { target: one() }),
            planned("wipe-another", 7_000, 1, Fault::Wipe { target: leader() }),
        ])
        .await;
    assert_eq!(effects["wipe"], Effect::Effective);
    // While the first one is not back with all its copies, every node belongs to its fault.
    assert!(matches!(effects["wipe-another"], Effect::Effective | Effect::Left(_)), "{effects:?}");
    let lines = ground.journal();
    let stop = lines.iter().find(|line| line["id"] == "wipe" && line["action"] == "stop").unwrap();
    assert_eq!(stop["caught_up"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_cut_from_the_metadata_leader_is_served_through_a_relay_until_the_link_heals() {
    const LIMIT: Duration = Duration::from_secs(60);
    let ground = Ground::lay_out("--nodes 3 --peer-tls").await;
    let cluster = &ground.context.cluster;
    let await_relayed = async |expected: Value| {
        let deadline = Instant::now() + LIMIT;
        loop {
            let status = cluster.node(0).rows("ctl", &["cluster_status"], LIMIT).await.unwrap().remove(0);
            if status["relayed_links"] == expected && status["running_nodes"].as_array().unwrap().len() == 3 {
                return;
            }
            assert!(Instant::now() < deadline, "{status}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    for how in [Cut::Drop, Cut::Reject] {
        let leader = cluster.leader("metadata").await.unwrap();
        let relay = cluster.node((leader + 1) % 3);
        let cut_off = cluster.node((leader + 2) % 3);
        let mut links = NetworkState::default();
        links.cut_both(leader, cut_off.index(), how);
        cluster.network.apply(&links).await.unwrap();
        let a = cluster.node(leader).name();
        let b = cut_off.name();
        let via = relay.name();
        await_relayed(json!({a: {b: [via]}, b: {a: [via]}})).await;

        let shown = async |tool, command: &[&str]| {
            let output = cut_off.tool(tool, command, LIMIT).await.unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        shown("ctl", &["add_vhost", &format!("{how:?}")]).await;
        shown("diagnostics", &["check_metadata_leader"]).await;
        assert!(shown("ctl", &["cluster_status"]).await.contains(&format!("Node {b} reaches {a} through {via}")));
        assert!(shown("diagnostics", &["metrics"]).await.contains(&format!("warren_peer_relayed{{peer=\"{a}\"}} 1")));

        cluster.network.apply(&NetworkState::default()).await.unwrap();
        await_relayed(json!({})).await;
    }
}

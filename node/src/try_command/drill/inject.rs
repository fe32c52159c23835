//! Causes each fault and ends it again, while the samples go on.
//!
//! A signal only cuts the waits short, so that an interrupted fault ends like any other.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;
use warren_management::stats::{Kind, Query, Row};
use warren_management::wire::Request;

use super::admin::in_vhost;
use super::baseline::Baseline;
use super::fault::Fault;
use super::recording::{Activity, Consumer, Sample};
use super::verdict::{self, Doubt};
use super::{CLOSE_TIMEOUT, Drill, sockets};
use crate::local_cluster::STOP_TIMEOUT;
use crate::try_command::Error;

const ALARM_TIME: Duration = Duration::from_secs(10);
/// More than any disk has free.
const ALARM_LIMIT: &str = "1000PB";
/// How long a restarting node stays away, so that the first attempts to connect to it fail, as in production.
const RESTART_TIME: Duration = Duration::from_secs(3);
/// The pause between two restarts, in which the replicas catch up.
const RESTART_PAUSE: Duration = Duration::from_secs(2);
const KILL_TIME: Duration = Duration::from_secs(10);
/// Libraries notice a silent node after one to three heartbeat timeouts.
const FREEZE_HEARTBEATS: u64 = 3;
/// The longest freeze is this much longer than those timeouts. A node also stays frozen for this long after the program
/// has noticed, so that its first attempt to connect again hangs.
const FREEZE_MARGIN: Duration = Duration::from_secs(5);
/// The longest heartbeat timeout in seconds that a freeze waits for.
const MAX_HEARTBEAT: u64 = 120;
/// The time for requests of a paused program, or for a change of permissions, to reach all nodes.
const IN_FLIGHT_TIME: Duration = Duration::from_millis(200);

pub enum Injection {
    /// With what was done, for the report.
    Done(String),
    /// The program has nothing that the fault could touch.
    Skipped(Doubt),
}

impl Drill<'_> {
    /// Returns once the cluster is whole again. `step` begins the lines of progress.
    pub(super) async fn inject(&mut self, fault: Fault, step: &str) -> Result<Injection, Error> {
        let baseline = Baseline::of(&self.recording.before);
        match fault {
            Fault::Close => self.close(&baseline, step).await,
            Fault::Cancel => self.cancel(&baseline, step).await,
            Fault::Alarm => self.alarm(&baseline, step).await,
            Fault::Restart => self.restart(baseline.busiest_node(), step).await,
            Fault::Kill => self.kill(baseline.busiest_node(), step).await,
            Fault::Freeze => self.freeze(&baseline, step).await,
        }
    }

    async fn close(&mut self, baseline: &Baseline, step: &str) -> Result<Injection, Error> {
        if baseline.connections.is_empty() {
            return Ok(Injection::Skipped(Doubt::NoConnections));
        }

        complain!("{step} closing the connections");
        let request = Request::default().with("global", true).with("reason", "a drill of warren try");
        self.admin.call(0, "close_all_connections", request).await?;
        self.await_sample(|now| now.connections.is_disjoint(&baseline.connections)).await?;
        Ok(Injection::Done("connections closed".to_owned()))
    }

    /// Takes the permission to read away for a moment, which cancels consumers and leaves their queues as they are.
    async fn cancel(&mut self, baseline: &Baseline, step: &str) -> Result<Injection, Error> {
        // A temporary queue would go with its consumer, and other protocols would end the session instead.
        let is_target = |consumer: &&Consumer| {
            consumer.protocol.has_classic_consumers() && !self.inventory.temporary.contains(&consumer.queue)
        };
        let targets: BTreeSet<Consumer> = baseline.consumers.iter().filter(is_target).cloned().collect();
        if targets.is_empty() {
            return Ok(Injection::Skipped(Doubt::NoConsumers));
        }
        let consumed = baseline.consumers.iter().map(|consumer| &consumer.queue).chain(&self.inventory.temporary);
        let spared = consumed.filter(|queue| targets.iter().all(|target| target.queue != **queue));
        let spared = pattern_of(spared.map(|queue| queue.name.as_str()).collect());

        let mut permissions = Vec::new();
        for vhost in targets.iter().map(|target| &target.queue.vhost).collect::<BTreeSet<_>>() {
            let rows = self.admin.call(0, "list_permissions", in_vhost(vhost)).await?.rows;
            let is_used = |user: &Value| targets.iter().any(|target| *user == target.user.as_str());
            let used = rows.into_iter().filter(|row| row.get("user").is_some_and(is_used));
            permissions.extend(used.map(|args| Request { args, ..in_vhost(vhost) }));
        }

        // The program is paused meanwhile. If it subscribed again at once, as it should, it would be refused.
        complain!("{step} cancelling the consumers");
        self.program.signal(Signal::STOP);
        sleep(IN_FLIGHT_TIME).await;
        for permission in &permissions {
            self.admin.call(0, "set_permissions", permission.clone().with("read", spared.as_str())).await?;
        }
        self.await_sample(|now| now.consumers.is_disjoint(&targets)).await?;
        for permission in permissions {
            self.admin.call(0, "set_permissions", permission).await?;
        }
        sleep(IN_FLIGHT_TIME).await;
        self.program.signal(Signal::CONT);
        Ok(Injection::Done("consumers cancelled".to_owned()))
    }

    async fn alarm(&mut self, baseline: &Baseline, step: &str) -> Result<Injection, Error> {
        if !baseline.activities.keys().any(|it| matches!(it, Activity::Publishing(_) | Activity::Routing(_))) {
            return Ok(Injection::Skipped(Doubt::NoPublishing));
        }
        let status = self.admin.call(0, "status", Request::default()).await?.value;
        let usual_limit = status["disk_free_limit"].as_u64().unwrap_or_default().to_string();

        complain!("{step} blocking publishers for {} s", ALARM_TIME.as_secs());
        self.admin.call(0, "set_disk_free_limit", Request::default().with("limit", ALARM_LIMIT)).await?;
        self.pass(ALARM_TIME).await?;
        self.admin.call(0, "set_disk_free_limit", Request::default().with("limit", usual_limit)).await?;
        Ok(Injection::Done(format!("publishers blocked for {} s", ALARM_TIME.as_secs())))
    }

    /// Begins with the program's node, so that a program which fails over is hit again.
    async fn restart(&mut self, first: usize, step: &str) -> Result<Injection, Error> {
        let count = self.cluster.nodes.len();
        for index in (first..count).chain(0..first) {
            if index != first {
                self.pass(RESTART_PAUSE).await?;
                if self.program.has_ended() || self.signals.peek().is_some() {
                    break;
                }
            }

            complain!("{step} restarting {}", self.name(index));
            self.take_away(index, Signal::TERM).await?;
            if let Some(failure) = self.cluster.failure(index) {
                return Err(failure);
            }
            self.pass(RESTART_TIME).await?;
            self.bring_back(index).await?;
        }
        Ok(Injection::Done("nodes restarted in turn".to_owned()))
    }

    async fn kill(&mut self, index: usize, step: &str) -> Result<Injection, Error> {
        let name = self.name(index);
        complain!("{step} killing {name}, which comes back in {} s", KILL_TIME.as_secs());
        let began = Instant::now();
        self.take_away(index, Signal::KILL).await?;
        self.pass(KILL_TIME).await?;
        self.bring_back(index).await?;
        Ok(Injection::Done(format!("{name} killed, and away for {} s", began.elapsed().as_secs())))
    }

    /// Keeps the program's own heartbeat timeout. A shorter one would cut off programs that are well in production.
    async fn freeze(&mut self, baseline: &Baseline, step: &str) -> Result<Injection, Error> {
        let index = baseline.busiest_node();
        let on_node = baseline.connections.iter().filter(|connection| connection.node == index);
        let heartbeat = match on_node.map(|connection| connection.heartbeat).max() {
            None => return Ok(Injection::Skipped(Doubt::NoConnections)),
            Some(0) => return Ok(Injection::Skipped(Doubt::NoHeartbeats)),
            Some(long) if long > MAX_HEARTBEAT => return Ok(Injection::Skipped(Doubt::LongHeartbeat(long))),
            Some(heartbeat) => heartbeat,
        };

        let name = self.name(index);
        let sockets = self.sockets_with_heartbeats(index).await?;
        let limit = Duration::from_secs(FREEZE_HEARTBEATS * heartbeat) + FREEZE_MARGIN;
        complain!("{step} freezing {name} until the program notices, for up to {} s", limit.as_secs());
        let began = self.observer.now();
        self.observer.away = Some(index);
        self.cluster.nodes[index].signal(Signal::STOP);
        let is_over = |drill: &Self| drill.program.has_ended() || verdict::is_whole_since(&drill.recording, began);
        if self.wait(limit, |drill| is_over(drill) || sockets::are_abandoned(&sockets)).await? {
            self.wait(FREEZE_MARGIN, is_over).await?;
        }

        self.cluster.nodes[index].signal(Signal::CONT);
        self.observer.away = None;
        Ok(Injection::Done(format!("{name} frozen for {:.0} s", self.observer.now() - began)))
    }

    async fn sockets_with_heartbeats(&self, node: usize) -> Result<BTreeSet<sockets::Ports>, Error> {
        let ports = |row: Row| {
            let number = |field: &str| u16::try_from(row.fields.get(field)?.as_u64()?).ok();
            number("timeout").filter(|timeout| *timeout > 0)?;
            number("port").zip(number("peer_port"))
        };
        Ok(self.admin.stats(node, Query::all(Kind::Connections)).await?.into_iter().filter_map(ports).collect())
    }

    /// Ends a node with a signal, and waits until it has ended.
    async fn take_away(&mut self, index: usize, signal: Signal) -> Result<(), Error> {
        let began = Instant::now();
        self.observer.away = Some(index);
        self.cluster.nodes[index].signal(signal);
        while self.cluster.nodes[index].is_running() {
            if began.elapsed() > STOP_TIMEOUT {
                self.cluster.nodes[index].signal(Signal::KILL);
            }
            self.take_sample().await?;
        }
        Ok(())
    }

    async fn bring_back(&mut self, index: usize) -> Result<(), Error> {
        self.cluster.start_again(index)?;
        while !self.cluster.nodes[index].poll_ready().await? {
            self.take_sample().await?;
        }
        self.observer.forget_readings(index);
        self.observer.away = None;
        Ok(())
    }

    /// Lets time pass, unless the program ends.
    async fn pass(&mut self, time: Duration) -> Result<(), Error> {
        self.wait(time, |drill| drill.program.has_ended()).await.map(drop)
    }

    /// Waits for a sample that shows a command's effect. If none does, the verdict says that nothing was touched.
    async fn await_sample(&mut self, shows: impl Fn(&Sample) -> bool) -> Result<(), Error> {
        self.wait(CLOSE_TIMEOUT, |drill| drill.recording.after.last().is_some_and(&shows)).await.map(drop)
    }

    fn name(&self, index: usize) -> String {
        self.cluster.nodes[index].layout.name.clone()
    }
}

/// A regular expression that matches exactly these names.
fn pattern_of(names: BTreeSet<&str>) -> String {
    let escape = |c: char| if c.is_ascii_punctuation() { format!("\\x{:02x}", u32::from(c)) } else { c.to_string() };
    let names: Vec<String> = names.into_iter().map(|name| name.chars().map(escape).collect()).collect();
    format!("^({})$", names.join("|"))
}

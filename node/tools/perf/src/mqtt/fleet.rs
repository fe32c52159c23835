//! `warren perf mqtt --fleet`: how long a fleet of devices takes to come online, and to return after an outage.
//!
//! Each device has a retained will and two QoS 1 subscriptions, and publishes a retained "online". After a failure it
//! redials with a doubling wait.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::BufMut;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use warren_client::mqtt::Client;
use warren_proto::mqtt::{Properties, Publish, Qos, Will, kind, write};

use super::target::{Target, VERSION, topic};
use crate::{Error, Report, process};

/// Devices that connect at a time before the outage, and that leave at a time in the end.
const AT_ONCE: usize = 400;
/// How long the whole fleet may take to come online.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(240);
/// The waits before a device redials. The run fails if they do not suffice.
const REDIAL_SECONDS: [u64; 7] = [1, 2, 4, 8, 16, 30, 30];

struct Fleet {
    target: Target,
    devices: u32,
    /// Connections that failed before their CONNACK, and after it.
    refused: AtomicU64,
    thrown_out: AtomicU64,
}

/// Blocks until the run ends.
pub fn run(target: Target, devices: u32) -> Result<Report, Error> {
    let fleet = Arc::new(Fleet { target, devices, refused: 0.into(), thrown_out: 0.into() });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(Report { output: runtime.block_on(fleet.measure())?, failed: false })
}

impl Fleet {
    async fn measure(self: &Arc<Self>) -> io::Result<String> {
        // A wrong address or password must fail at once, and not be retried by every device.
        self.target.connect(self.devices, true).await?.close();

        let cpu_seconds = || self.target.pids.iter().map(|pid| process::usage(*pid).cpu_seconds).sum::<f64>();
        let cpu_before = cpu_seconds();
        let (clients, connect_seconds) = self.come_online(AT_ONCE).await?;
        drop(clients);
        let (clients, return_seconds) = self.come_online(self.devices as usize).await?;
        let cpu = (!self.target.pids.is_empty()).then(|| cpu_seconds() - cpu_before);
        self.leave(clients).await;

        let devices = self.devices;
        let refused = self.refused.load(Relaxed);
        let thrown_out = self.thrown_out.load(Relaxed);
        if self.target.json {
            let report = serde_json::json!({
                "devices": devices,
                "connect_seconds": connect_seconds,
                "return_seconds": return_seconds,
                "refused": refused,
                "thrown_out": thrown_out,
                "broker_cpu_seconds": cpu,
            });
            return Ok(format!("{report}\n"));
        }
        let cpu = cpu.map(|seconds| format!("; {seconds:.1} s of the broker's processor time")).unwrap_or_default();
        Ok(format!(
            "{devices} devices online in {connect_seconds:.1} s, and back after an outage in {return_seconds:.1} s; \
             {refused} refused, {thrown_out} thrown out{cpu}\n"
        ))
    }

    /// Returns the devices with their numbers, and the seconds until the last was online.
    async fn come_online(self: &Arc<Self>, at_once: usize) -> io::Result<(Vec<(u32, Client)>, f64)> {
        let began = Instant::now();
        let turns = Arc::new(Semaphore::new(at_once));
        let mut devices = JoinSet::new();
        for number in 0..self.devices {
            let fleet = Arc::clone(self);
            let turns = Arc::clone(&turns);
            devices.spawn(async move {
                let _turn = turns.acquire().await;
                fleet.redial(number).await.map(|client| (number, client))
            });
        }

        let late = |_| io::Error::other(format!("the fleet is not online after {} s", ONLINE_TIMEOUT.as_secs()));
        let results = timeout(ONLINE_TIMEOUT, devices.join_all()).await.map_err(late)?;
        Ok((results.into_iter().collect::<io::Result<_>>()?, began.elapsed().as_secs_f64()))
    }

    async fn redial(&self, number: u32) -> io::Result<Client> {
        for seconds in REDIAL_SECONDS {
            if let Ok(client) = self.dial(number).await {
                return Ok(client);
            }
            sleep(Duration::from_millis(1000 * seconds + u64::from(number % 1000))).await;
        }
        self.dial(number).await
    }

    async fn dial(&self, number: u32) -> io::Result<Client> {
        let topic = &status_topic(number);
        let will = Will { qos: Qos::One, retain: true, properties: Properties::default(), topic, payload: b"offline" };
        let connected = self.target.connect_with(number, true, Some(will), ONLINE_TIMEOUT).await;
        let mut client = connected.inspect_err(|_| _ = self.refused.fetch_add(1, Relaxed))?;

        let online = async {
            subscribe(&mut client, number).await?;
            report_status(&mut client, number, b"online").await
        };
        online.await.inspect_err(|_| _ = self.thrown_out.fetch_add(1, Relaxed))?;
        Ok(client)
    }

    /// Deletes the retained messages, which also shows whether the devices are still connected.
    async fn leave(&self, mut clients: Vec<(u32, Client)>) {
        while !clients.is_empty() {
            let leave = |(number, mut client)| async move {
                report_status(&mut client, number, b"").await.map(|()| client.close())
            };
            let leaving: JoinSet<_> = clients.drain(clients.len().saturating_sub(AT_ONCE)..).map(leave).collect();
            let lost = leaving.join_all().await.iter().filter(|left| left.is_err()).count();
            self.thrown_out.fetch_add(lost as u64, Relaxed);
        }
    }
}

fn status_topic(number: u32) -> String {
    format!("{}/status", topic(number))
}

/// Subscribes to the device's own commands and to the whole fleet's, in one packet.
async fn subscribe(client: &mut Client, number: u32) -> io::Result<()> {
    let mut body = 1_u16.to_be_bytes().to_vec();
    for filter in [format!("{}/cmd/#", topic(number)), "perf/all/cmd".to_owned()] {
        body.put_u16(filter.len() as u16);
        body.put_slice(filter.as_bytes());
        body.put_u8(Qos::One as u8);
    }
    write::frame(client.output(), kind::SUBSCRIBE, &body);

    let is_granted = client.reply(kind::SUBACK).await?.body.ends_with(&[Qos::One as u8; 2]);
    if is_granted { Ok(()) } else { Err(io::Error::other("the broker did not grant QoS 1")) }
}

async fn report_status(client: &mut Client, number: u32, payload: &[u8]) -> io::Result<()> {
    let topic = &status_topic(number);
    let publish = Publish { qos: Qos::One, retain: true, packet_id: 1, topic, payload, ..Publish::default() };
    write::publish_head(client.output(), VERSION, &publish);
    client.output().put_slice(payload);
    client.reply(kind::PUBACK).await.map(drop)
}

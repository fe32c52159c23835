//! An MQTT 5 connection, and the two ends of a session that outlives its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use warren_net::Socket;
use warren_proto::mqtt::properties::id::SESSION_EXPIRY;
use warren_proto::mqtt::{
    Ack, Connect, Frame, Packet, Properties, Publish, Qos, Reason, SubscriptionOptions, Version, Will, kind, write,
};

use super::uri;
use crate::ledger::{Ledger, PublishResult, Subscription};
use crate::node::{HOSTS, MQTT_PORT};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, TICK, World};

pub const VERSION: Version = Version::V5;
const DAY_SECONDS: u32 = 86_400;
const PING_AFTER_MS: u64 = 1_500;
/// A new connection may wait five seconds for the one that it replaces.
const SILENCE_TIMEOUT_MS: u64 = 8_000;

pub struct Connection {
    socket: Socket,
    input: BytesMut,
    output: BytesMut,
    heard_at: u64,
    /// Nothing may be sent before CONNACK, and one ping at a time is enough.
    may_ping: bool,
    /// What came while a reply was awaited.
    early: Vec<Frame>,
    pub session_present: bool,
    /// It outlasts a pause of its node.
    pub endures_silence: bool,
}

impl Connection {
    pub async fn open(node: usize, client_id: &str, persists: bool, will: Option<Will<'_>>) -> Attempt<Self> {
        Self::open_with(node, client_id, persists.then_some(DAY_SECONDS), will).await
    }

    /// With an `expiry` in seconds, it resumes a session.
    pub async fn open_with(node: usize, client_id: &str, expiry: Option<u32>, will: Option<Will<'_>>) -> Attempt<Self> {
        Connection::dial(node, client_id, expiry, will).await?.admitted().await
    }

    /// A connection that has yet to be [admitted](Self::admitted).
    pub async fn dial(node: usize, client_id: &str, expiry: Option<u32>, will: Option<Will<'_>>) -> Attempt<Self> {
        let socket = uri(node, MQTT_PORT, "guest").dial().await?;
        let (input, mut output, early) = Default::default();
        let encoded = expiry.map(|seconds| [&[SESSION_EXPIRY][..], &seconds.to_be_bytes()].concat());
        let properties = Properties(encoded.as_deref().unwrap_or_default());
        let user_name = Some("guest");
        let password = Some(&b"guest"[..]);
        let clean_start = expiry.is_none();
        let connect =
            Connect { version: VERSION, clean_start, keep_alive: 0, properties, client_id, will, user_name, password };
        write::connect(&mut output, &connect);
        Ok(Connection {
            socket,
            input,
            output,
            heard_at: now(),
            may_ping: false,
            early,
            session_present: false,
            endures_silence: false,
        })
    }

    pub async fn admitted(mut self) -> Attempt<Self> {
        match self.reply(kind::CONNACK).await?[..] {
            [flags, 0, ..] => Ok(Connection { session_present: flags == 1, ..self }),
            ref refusal => Err(format!("CONNACK {:#x}", refusal.get(1).unwrap_or(&0)).into()),
        }
    }

    pub async fn subscribe(&mut self, filter: &str, qos: Qos) -> Attempt {
        write::subscribe(&mut self.output, VERSION, 1, filter, SubscriptionOptions { qos, ..Default::default() });
        match self.reply(kind::SUBACK).await?.last() {
            Some(granted) if *granted == qos as u8 => Ok(()),
            refusal => Err(format!("SUBACK {refusal:x?}").into()),
        }
    }

    pub fn publish(&mut self, publish: &Publish<'_>) {
        write::publish_head(&mut self.output, VERSION, publish);
        self.output.extend_from_slice(publish.payload);
    }

    pub fn ping(&mut self) {
        self.may_ping = false;
        write::frame(&mut self.output, kind::PINGREQ, &[]);
    }

    pub fn ack(&mut self, kind: Ack, packet_id: u16) {
        write::ack(&mut self.output, VERSION, kind, packet_id, Reason::SUCCESS);
    }

    /// The body of the next packet of a kind.
    pub async fn reply(&mut self, wanted: u8) -> Attempt<Bytes> {
        loop {
            match self.read(TICK).await? {
                Some(frame) if frame.kind == wanted => return Ok(frame.body),
                other => self.early.extend(other),
            }
        }
    }

    /// Writes, and waits up to `wait` for a packet.
    pub async fn next(&mut self, wait: Duration) -> Attempt<Option<Frame>> {
        if self.early.is_empty() { self.read(wait).await } else { Ok(Some(self.early.remove(0))) }
    }

    async fn read(&mut self, wait: Duration) -> Attempt<Option<Frame>> {
        if !self.endures_silence && now() > self.heard_at + SILENCE_TIMEOUT_MS {
            return Err("the broker is silent".into());
        }
        if self.may_ping && now() > self.heard_at + PING_AFTER_MS {
            self.ping();
        }
        timeout(Duration::from_millis(SILENCE_TIMEOUT_MS), self.socket.write_all_buf(&mut self.output)).await??;
        loop {
            match Frame::split(&mut self.input, usize::MAX)? {
                Some(frame) if frame.kind == kind::DISCONNECT => {
                    return Err(format!("DISCONNECT {:x?}", frame.body).into());
                }
                Some(frame) => {
                    (self.heard_at, self.may_ping) = (now(), true);
                    return Ok(Some(frame).filter(|frame| frame.kind != kind::PINGRESP));
                }
                None => match timeout(wait, self.socket.read_buf(&mut self.input)).await {
                    Ok(read) => read.map(|bytes| bytes > 0)?.then_some(()).ok_or("the broker closed the connection")?,
                    Err(_) => return Ok(None),
                },
            }
        }
    }

    /// Ends the connection in order, which discards its will.
    pub async fn disconnect(mut self) -> Attempt {
        write::frame(&mut self.output, kind::DISCONNECT, &[]);
        Ok(self.socket.write_all_buf(&mut self.output).await?)
    }

    /// Reads no more. Often the socket stays open for a while, so that the next connection has to take the session
    /// over.
    fn abandon(self, world: &World) {
        let lingers = Duration::from_millis(if world.one_in(2) { world.number(0..8_000) } else { 0 });
        tokio::task::spawn_local(async move {
            tokio::time::sleep(lingers).await;
            drop(self);
        });
    }
}

/// What both ends have. The ledger's name is the topic.
pub struct Session {
    pub world: Rc<World>,
    pub ledger: Rc<Ledger>,
    pub client_id: String,
    pub qos: Qos,
}

impl Session {
    /// Connects to any node, for a random time. Returns the node, and when to leave it.
    async fn resume(&self) -> (Connection, usize, u64) {
        let Session { world, client_id, .. } = self;
        loop {
            let node = world.any_node();
            note!("{client_id} connects to {}", HOSTS[node]);
            let open = Connection::open(node, client_id, true, None);
            match world.expect("resuming an MQTT session", node, self.ledger.promises.needs, open).await {
                Ok(connection) => {
                    let most = world.pick(&[1_500, 8_000, 30_000]);
                    let stays = if world.phase.get() == Phase::Drain { 60_000 } else { world.number(0..most) };
                    return (connection, node, now() + stays);
                }
                Err(_) => world.sleep(20..300).await,
            }
        }
    }

    fn end(&self, connection: Connection, node: usize, result: Attempt) {
        match result {
            Ok(()) => note!("{} leaves", self.client_id),
            Err(error) => self.world.report_failure(&self.client_id, node, self.ledger.promises.needs, &*error),
        }
        connection.abandon(&self.world);
    }

    /// Subscribes now, and receives for as long as the run lasts.
    pub async fn spawn_subscriber(self) {
        let (mut connection, mut node, mut leaves_at) = self.resume().await;
        if let Err(error) = connection.subscribe(&self.ledger.name, self.qos).await {
            violation!("{} cannot subscribe: {error}", self.client_id);
        }
        tokio::task::spawn_local(async move {
            let mut unreleased = BTreeSet::new();
            loop {
                let result = self.receive(&mut connection, node, leaves_at, &mut unreleased).await;
                if result.is_ok() && (self.world.is_rush() || self.world.one_in(3)) {
                    // A client that hangs before it goes has messages in its socket that it never sees.
                    let outlasts_fault = self.world.fault_ends_at.get().saturating_sub(now());
                    let least = self.world.pick(&[0, outlasts_fault, outlasts_fault]);
                    self.world.sleep(least..least + 5_000).await;
                }
                self.end(connection, node, result);
                (connection, node, leaves_at) = self.resume().await;
                if !connection.session_present {
                    violation!("the session of {} is gone", self.client_id);
                }
            }
        });
    }

    /// `unreleased` has the packet identifiers between PUBREC and PUBREL, whose messages the application has had.
    async fn receive(
        &self,
        connection: &mut Connection,
        node: usize,
        leaves_at: u64,
        unreleased: &mut BTreeSet<u16>,
    ) -> Attempt {
        let ledger = &self.ledger;
        let subscription = Subscription::resume(ledger, self.world.new_id(), node);
        let hangs_in_a_rush = self.world.one_in(2);
        while now() < leaves_at && !(hangs_in_a_rush && self.world.is_rush()) {
            let Some(frame) = connection.next(TICK).await? else { continue };
            match frame.packet(VERSION)? {
                Packet::Publish(Publish { qos, dup, packet_id, payload, .. }) => {
                    let Some(id) = ledger.identify(payload) else { continue };
                    if qos != Qos::Two || unreleased.insert(packet_id) {
                        note!("{} gets packet {packet_id}", self.client_id);
                        subscription.consume(id, dup && qos != Qos::Two);
                    }
                    connection.ack(if qos == Qos::Two { Ack::Pubrec } else { Ack::Puback }, packet_id);
                }
                Packet::Ack { kind: Ack::Pubrel, packet_id, .. } => {
                    unreleased.remove(&packet_id);
                    connection.ack(Ack::Pubcomp, packet_id);
                }
                other => violation!("{} got {other:?}", self.client_id),
            }
        }
        Ok(())
    }

    /// Publishes until the run drains, and resends what is unfinished when it resumes.
    pub async fn run_publisher(self) {
        let mut flows = Flows::default();
        while self.world.is_publishing() || !flows.open.is_empty() {
            let (mut connection, node, leaves_at) = self.resume().await;
            if !connection.session_present {
                // The broker would take a second copy for a new message.
                flows.open.clear();
            }
            let result = self.send(&mut connection, node, leaves_at, &mut flows).await;
            self.end(connection, node, result);
        }
    }

    async fn send(&self, connection: &mut Connection, node: usize, leaves_at: u64, flows: &mut Flows) -> Attempt {
        let Session { world, ledger, qos, .. } = self;
        let publish = Publish { qos: *qos, topic: &ledger.name, ..Publish::default() };
        let home_was_gone = |since: u64| {
            let homes = world.placements.homes(&ledger.promises.stages[0].queue, since, now());
            homes.into_iter().any(|home| world.health.borrow().was_gone(home, world.plan.net_ticktime_ms, since, now()))
        };
        for (&packet_id, flow) in &flows.open {
            match flow {
                Some((id, payload)) => {
                    // With QoS 2, it may have been rejected for a classic queue that was gone and still got it.
                    if *qos == Qos::One || home_was_gone(ledger.sent_at(*id)) {
                        ledger.allow_copy(*id);
                    }
                    connection.publish(&Publish { dup: true, packet_id, payload, ..publish });
                }
                None => connection.ack(Ack::Pubrel, packet_id),
            }
        }
        let me = world.new_id();
        let mut next_at = now();
        let mut progress_at = now();
        while now() < leaves_at && (world.is_publishing() || !flows.open.is_empty()) {
            if flows.open.is_empty() {
                progress_at = now();
            } else if ledger.promises.needs.is_some_and(|needs| world.is_overdue(node, needs, progress_at)) {
                return Err("its publishes get no reply".into());
            }
            if now() >= next_at {
                if world.is_publishing() && flows.open.len() < Flows::WINDOW {
                    let (id, body) = ledger.send(me, world.number(0..200) as usize);
                    flows.last_packet_id += 1;
                    connection.publish(&Publish { packet_id: flows.last_packet_id, payload: &body, ..publish });
                    flows.open.insert(flows.last_packet_id, Some((id, body)));
                }
                next_at = now() + world.number(1..if world.is_rush() { 40 } else { 300 });
            }
            let Some(frame) = connection.next(Duration::from_millis(next_at - now())).await? else { continue };
            let Packet::Ack { kind, packet_id, reason } = frame.packet(VERSION)? else { return Err("no reply".into()) };
            progress_at = now();
            if let Some(Some((id, _))) = flows.open.remove(&packet_id) {
                ledger.resolve(id, if reason.is_error() { PublishResult::Refused } else { PublishResult::Confirmed });
            }
            if kind == Ack::Pubrec && !reason.is_error() {
                flows.open.insert(packet_id, None);
                connection.ack(Ack::Pubrel, packet_id);
            }
        }
        Ok(())
    }
}

/// A publisher's unfinished publishes. A run is too short for packet identifiers to wrap.
#[derive(Default)]
struct Flows {
    /// Each with its message until the broker has that.
    open: BTreeMap<u16, Option<(u64, Bytes)>>,
    last_packet_id: u16,
}

impl Flows {
    const WINDOW: usize = 16;
}

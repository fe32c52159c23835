//! What a connection does while it waits for the metadata, an authorisation backend or room in a backlog.
//!
//! It is in the middle of a packet or a commit then, so it handles no packet that would change its state, and holds back
//! the batch's output. It answers pings, and closes the socket of a client that has left.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use warren_broker::HoldReason;
use warren_broker::intake::Held;
use warren_broker::metadata::WriteError;
use warren_broker::mqtt::client_ids::ClientIdGuard;
use warren_connection::{Gate, Transport};
use warren_metastore::machine::Write;
use warren_proto::mqtt::{kind, write};

use super::Connection;
use super::held::READ_AHEAD;
use super::state::Input;
use crate::read_ahead::take_ping_replies;
use crate::writes::{Turn, WaitingLine};

/// A shorter wait leaves the socket alone, so packets are answered in their order. It is half the shortest keep alive.
pub const LONG_WAIT: Duration = Duration::from_millis(500);
/// The pause between two reads, each of which searches the whole input.
const READ_INTERVAL: Duration = Duration::from_millis(100);

impl Connection {
    /// Applies a change of the session in its turn. `make` is called only then, so that its guards are current.
    pub(super) async fn change_session(&mut self, make: impl FnOnce(&mut Self) -> Write) -> Result<(), WriteError> {
        let since = Instant::now();
        let writes = Arc::clone(&self.writes);
        let _turn = self.await_turn(&writes.changing, since).await?;
        let write = make(self);
        self.await_write(writes.sessions.write(write, 0, since), since).await
    }

    /// Waits in `line` with a write that was due `since` then.
    pub(super) async fn await_turn<'a>(
        &mut self,
        line: &'a WaitingLine,
        since: Instant,
    ) -> Result<Turn<'a>, WriteError> {
        let mqtt = Arc::clone(&self.mqtt);
        let (mut client, claim) = self.split();
        let turn = mqtt.broker.metadata().within_timeout(since, unless_taken_over(claim, line.turn()));
        client.serve_during(turn, since, OnHangup::Release).await
    }

    /// Awaits a write that was due `since` then, and has had its turn.
    pub(super) async fn await_write<T>(&mut self, write: impl Future<Output = T>, since: Instant) -> T {
        let _writing = self.claim.writing();
        self.split().0.serve_during(write, since, OnHangup::Keep).await
    }

    /// Waits for the backend's answers about the latest publish.
    pub(super) async fn await_backend(&mut self) {
        let _asking = self.claim.asking();
        let Connection { transport, input, publisher, .. } = self;
        let mut client = HeldClient { transport, input, gate: None };
        client.serve_during(publisher.ask_backend(), Instant::now(), OnHangup::Keep).await;
    }

    /// Waits until the node can keep the latest publish. Later acknowledgements wait too, because the publish may be the
    /// result of the jobs that they acknowledge.
    pub(super) async fn await_room(&mut self) {
        let Connection { transport, input, gate, .. } = self;
        gate.show(Some(HoldReason::Queues));
        let mut client = HeldClient { transport, input, gate: None };
        client.serve_during(gate.catch_up(), Instant::now(), OnHangup::Release).await;
    }

    fn split(&mut self) -> (HeldClient<'_>, &mut ClientIdGuard) {
        let Connection { transport, input, gate, claim, .. } = self;
        (HeldClient { transport, input, gate: Some(gate) }, claim)
    }
}

/// Waits for `turn`, but goes on without one if the client has reconnected. This connection's last packets and its will
/// must precede what the new connection publishes, and the new connection holds its own turn while this one writes.
pub async fn unless_taken_over<'a>(claim: &mut ClientIdGuard, turn: impl Future<Output = Turn<'a>>) -> Turn<'a> {
    if claim.takeover.is_terminated() {
        return None;
    }
    let order = tokio::select! {
        biased;
        turn = turn => return turn,
        order = &mut claim.takeover => order,
    };

    // Put the order back, since the event loop has yet to act on it.
    let (sender, receiver) = oneshot::channel();
    claim.takeover = receiver;
    if let Ok(order) = order {
        let _ = sender.send(order);
    }
    None
}

/// What becomes of the socket when its input ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnHangup {
    /// Any number of connections may stand in line, and their clients need the descriptors to come back.
    Release,
    /// Few have a turn, and a client that has only closed its sending side still gets its reply.
    Keep,
}

/// The parts of a connection that a wait may change.
struct HeldClient<'a> {
    transport: &'a mut Transport,
    input: &'a mut Input,
    /// Set if the wait is for the metadata, which listings then show.
    gate: Option<&'a mut Gate>,
}

impl HeldClient<'_> {
    async fn serve_during<T>(&mut self, work: impl Future<Output = T>, since: Instant, on_hangup: OnHangup) -> T {
        let began = Instant::now();
        let serving = async {
            tokio::time::sleep_until(since + LONG_WAIT).await;
            self.serve(on_hangup).await;
            pending().await
        };
        let done = tokio::select! {
            biased;
            done = work => done,
            never = serving => never,
        };

        // The wait does not count as the client's silence. A short one is ignored, or a steady flow of commits for
        // deliveries would keep a dead client's connection open.
        if since.elapsed() >= LONG_WAIT {
            self.transport.last_read = (self.transport.last_read + began.elapsed()).min(Instant::now());
        }
        done
    }

    /// Returns when there is no more input, or no room for it. Cancel safe.
    async fn serve(&mut self, on_hangup: OnHangup) {
        if let Some(gate) = &mut self.gate {
            gate.show(gate.reason().or(Some(HoldReason::Metadata)));
        }

        // The batch may have had a ping of its own, whose reply is held back with the rest of its output.
        let replies = self.transport.edit_held_output(take_ping_replies);
        let _ = self.transport.try_write_ahead(&replies);
        self.answer_pings();

        while self.transport.may_read_ahead(READ_AHEAD) {
            // Read no pings from a client that does not take the replies.
            if self.transport.stalled_since().is_some() && !self.transport.is_muted() {
                let _ = self.transport.writable().await;
                self.answer_pings();
                sleep(READ_INTERVAL).await;
                continue;
            }

            let known = self.transport.input.len();
            match self.transport.readable(true).await.and_then(|()| self.transport.try_read()) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => {
                    self.input.pause();
                    let _ = self.input.defer(Err(error));
                    if on_hangup == OnHangup::Release {
                        self.transport.release_socket();
                    }
                    return;
                }
            }

            // The event loop must handle this input although the socket will not announce it again.
            self.input.pause();
            self.input.note_read_ahead(self.transport.input.len() - known);
            self.transport.admit_input(Held::default(), false);
            self.answer_pings();
            sleep(READ_INTERVAL).await;
        }
    }

    fn answer_pings(&mut self) {
        if !self.input.is_greeted() {
            return;
        }
        let mut replies = BytesMut::new();
        for _ in 0..self.input.take_pings(&mut self.transport.input) {
            write::frame(&mut replies, kind::PINGRESP, &[]);
        }
        // A failure mutes the transport, and the client's packets still count.
        let _ = self.transport.try_write_ahead(&replies);
    }
}

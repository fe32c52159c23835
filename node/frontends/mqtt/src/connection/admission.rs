//! Admits new connections only as fast as the metadata takes the writes of their virtual host's earlier ones.

use std::pin::pin;

use tokio::time::{Instant, sleep};
use warren_broker::mqtt::client_ids::ClientIdGuard;
use warren_connection::Transport;
use warren_proto::mqtt::{Reason, kind};

use super::waiting::{LONG_WAIT, unless_taken_over};
use crate::fault::Fault;
use crate::service::Mqtt;
use crate::writes::{Turn, Writes};

/// Waits for a turn to connect, or until the client's next connection waits for this one. Fails if the client leaves
/// meanwhile.
pub async fn wait<'a>(
    mqtt: &Mqtt,
    writes: &'a Writes,
    transport: &mut Transport,
    reservation: &mut ClientIdGuard,
) -> Result<Turn<'a>, Fault> {
    let earlier = [&writes.closing, &writes.changing, &writes.retaining];
    if !writes.opening.is_busy() && !earlier.iter().any(|line| line.is_busy()) {
        return Ok(writes.opening.turn().await);
    }

    let in_line = async {
        let turn = writes.opening.turn().await;
        for line in earlier {
            // A clean session needs no majority, so it does not wait for writes that do.
            drop(mqtt.with_majority(line.turn()).await?);
        }
        turn
    };
    let in_line = unless_taken_over(reservation, in_line);
    let hangup = async {
        sleep(LONG_WAIT).await;
        transport.readable(false).await
    };

    let turn = tokio::select! {
        biased;
        // A client that has left gives up its place and its socket. If it has sent packets behind its CONNECT, those
        // count, so it goes ahead at once.
        _ = hangup => {
            let _ = transport.try_read();
            if transport.input.is_empty() {
                return Err(Fault::new(Reason::SERVER_UNAVAILABLE, "the client left while it waited for its turn"));
            }
            None
        }
        // After a timeout the client goes ahead too, and fails only if it needs the metadata.
        turn = mqtt.broker.metadata().within_timeout(Instant::now(), in_line) => turn.ok().flatten(),
    };
    Ok(turn)
}

/// Awaits `work`, and releases the turn early if `until` resolves first. Every client of the virtual host needs a turn
/// to connect, so a turn must not be held during a wait for a queue, a node or an authorisation backend.
pub async fn keep_turn<T>(turn: &mut Turn<'_>, until: impl Future<Output = ()>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        done = &mut work => return done,
        () = until => *turn = None,
    }
    work.await
}

/// Whether the client has sent packets behind its CONNECT, which can take effect only in a connection of their own.
pub fn has_early_packets(transport: &mut Transport) -> bool {
    let _ = transport.try_read();
    !matches!(transport.input.first(), None | Some(&kind::DISCONNECT))
}

/// Fails if the node has closed its connections since a client arrived. That client was not registered then, so it
/// would stay, and lose its will when the node stops. Operators can reopen the listeners of a node that `was_drained`.
pub fn check_open(mqtt: &Mqtt, was_drained: bool) -> Result<(), Fault> {
    if mqtt.broker.sessions().is_stopping() {
        return Err(Fault::new(Reason::SERVER_UNAVAILABLE, "the node is shutting down"));
    }
    if !was_drained && mqtt.broker.maintenance().is_in_maintenance() {
        return Err(Fault::new(Reason::SERVER_UNAVAILABLE, "the node is in maintenance mode"));
    }
    Ok(())
}

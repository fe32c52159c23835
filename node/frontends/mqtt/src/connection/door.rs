//! Admits new connections only as fast as the metadata takes the writes of their virtual host's earlier ones.

use tokio::time::{Instant, sleep};
use warren_connection::Transport;
use warren_proto::mqtt::Reason;

use super::waiting::LONG_WAIT;
use crate::fault::Fault;
use crate::service::Mqtt;
use crate::writes::{Turn, Writes};

/// Waits for a turn to connect. Fails if the client leaves meanwhile.
pub async fn wait<'a>(mqtt: &Mqtt, writes: &'a Writes, transport: &mut Transport) -> Result<Turn<'a>, Fault> {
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
    let hangup = async {
        sleep(LONG_WAIT).await;
        transport.readable(false).await
    };

    let turn = tokio::select! {
        biased;
        // A client that has left must not stay in line: it would later take over from its own next connection. If it
        // has sent packets behind its CONNECT, those count, so it goes ahead at once.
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

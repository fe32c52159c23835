//! A fixed story: the standby is promoted when its primary has been gone for longer than MQTT sessions last.

use warren_proto::mqtt::Qos;

use super::link::Condition;
use super::sites::Sites;
use crate::clients::mqtt;
use crate::world::Attempt;

const EXPIRY_SECONDS: u32 = 15;
const EXPIRY_MS: u64 = EXPIRY_SECONDS as u64 * 1_000;
/// Longer than the interval between two sweeps.
const SWEEP_MS: u64 = 6_000;

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites) -> Option<usize> {
    sites.follow(false)?;
    for client_id in ["meter", "abandoned"] {
        sites.play(sites.primary, visit(client_id))?;
    }
    // The primary stores a disconnection after the client has left.
    sites.pass(500)?;
    sites.await_standby()?;

    sites.wan.set(Condition::Cut);
    sites.pass(EXPIRY_MS)?;
    sites.promote(false)?;
    sites.pass(SWEEP_MS)?;
    assert!(sites.play(sites.primary, visit("meter"))?, "the wait for the promotion has ended a session");

    sites.pass(EXPIRY_MS - SWEEP_MS)?;
    assert!(!sites.play(sites.primary, visit("abandoned"))?, "the promotion keeps a session alive");
    Some(0)
}

/// Connects a device, subscribes and leaves. Returns whether its session was there.
async fn visit(client_id: &str) -> Attempt<bool> {
    let mut device = mqtt::Connection::open_with(0, client_id, Some(EXPIRY_SECONDS), None).await?;
    let was_present = device.session_present;
    device.subscribe("orders", Qos::One).await?;
    device.disconnect().await?;
    Ok(was_present)
}

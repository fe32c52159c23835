//! How MQTT uses the shared transport.

use std::time::Duration;

use warren_broker::intake::LARGE;
use warren_connection::websocket::{CloseStatus, Endpoint};
use warren_connection::{Transport, TransportOptions};
use warren_proto::mqtt::Reason;

use crate::settings::Settings;

/// Reads begin small, because most clients send a short packet now and then.
pub const OPTIONS: TransportOptions = TransportOptions {
    min_read: 512,
    max_read: 128 << 10,
    read_headroom: 4,
    large_frame: LARGE,
    close_timeout: Duration::from_secs(3),
};

pub fn endpoint(settings: &Settings) -> Endpoint<'_> {
    Endpoint::new(&settings.websocket, "web_mqtt.allow_origins", &["mqtt", "mqttv3.1"])
}

/// A failed write mutes the transport and does not end the connection: a client may publish and leave without reading,
/// and its packets still count.
pub fn write_or_mute(transport: &mut Transport) {
    let _ = transport.try_write();
}

/// Sends the remaining output and closes the socket.
pub async fn close(mut transport: Transport, reason: Reason) {
    let status = match reason {
        Reason::SUCCESS | Reason::SESSION_TAKEN_OVER | Reason::KEEP_ALIVE_TIMEOUT | Reason::ADMINISTRATIVE_ACTION => {
            CloseStatus::Normal
        }
        Reason::SERVER_SHUTTING_DOWN => CloseStatus::GoingAway,
        _ => CloseStatus::ProtocolError,
    };
    transport.close(status).await;
}

//! From `connection.start` to `connection.open-ok`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, error, info};
use warren_broker::access::Principal;
use warren_broker::{Broker, identity};
use warren_connection::{Admitted, ClientNames, Refusal, admit};
use warren_proto::amqp091::{
    ConnectionClose, ConnectionOpen, ConnectionOpenOk, ConnectionStart, ConnectionTuneOk, FieldTable, FieldValue,
    FrameKind, Method, ProtocolError, ReplyCode, Tuning,
};

use super::framed_socket::{FramedError, FramedSocket};
use super::login::{Mechanism, login};
use crate::errors::from_broker;
use crate::settings::Settings;

/// How long a client that was refused may take to read why.
const CLOSE_OK_TIMEOUT: Duration = Duration::from_secs(3);

/// A client that may use a virtual host.
pub struct Opened {
    /// Its user.
    pub user: Arc<Principal>,
    /// The virtual host.
    pub vhost: String,
    /// SASL mechanism used.
    pub mechanism: Mechanism,
    /// What was negotiated.
    pub tuning: Tuning,
    /// What the client said of itself.
    pub client: ClientProperties,
    /// Counts the connection against the limits until it is registered.
    pub admission: Admitted,
}

/// What a client said of itself in `connection.start-ok`.
#[derive(Debug, Clone, Default)]
pub struct ClientProperties {
    /// The whole table, encoded.
    pub encoded: Bytes,
    /// `connection_name`.
    pub name: Option<String>,
    /// Whether it understands a `basic.cancel` from the server.
    pub consumer_cancel_notify: bool,
    /// It publishes a rejected message again, as a shovel of Warren does.
    pub retries_rejected: bool,
    /// Whether it understands `connection.blocked`, which tells a publisher that the server has stopped reading.
    pub connection_blocked: bool,
    /// Whether it wants to be told of a failed login.
    pub authentication_failure_close: bool,
}

impl ClientProperties {
    /// Picks what the server uses out of the table.
    pub fn read(table: &FieldTable) -> Self {
        let capabilities = table.get("capabilities").and_then(|c| c.as_table());
        let can = |name| {
            let value = capabilities.and_then(|c| c.get(name));
            value.and_then(|v| v.as_bool()).unwrap_or(false)
        };
        ClientProperties {
            encoded: table.to_bytes(),
            name: table.get("connection_name").and_then(|n| n.as_str()).map(str::to_owned),
            consumer_cancel_notify: can("consumer_cancel_notify"),
            retries_rejected: can("retries_rejected_publishes"),
            connection_blocked: can("connection.blocked"),
            authentication_failure_close: can("authentication_failure_close"),
        }
    }
}

/// How a handshake ends short of an open connection.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The socket failed or was closed.
    #[error(transparent)]
    FramedSocket(#[from] FramedError),
    /// The credentials are wrong, or the user may not log in from this address.
    #[error("login refused")]
    Login,
    /// The server refused it with `connection.close`.
    #[error(transparent)]
    Refused(#[from] ProtocolError),
    /// The client sent `connection.close`.
    #[error("the client closed the connection before opening it")]
    ClosedByClient,
}

/// Runs the handshake, and fills in `names` as it learns them. The caller bounds its time.
pub async fn handshake(
    framed: &mut FramedSocket,
    names: &mut ClientNames,
    broker: &Arc<Broker>,
    settings: &Settings,
) -> Result<Opened, Failed> {
    match negotiate(framed, names, broker, settings).await {
        Err(Failed::Refused(error)) => {
            refuse(framed, &error).await?;
            framed.close().await;
            Err(Failed::Refused(error))
        }
        Err(Failed::ClosedByClient) => {
            framed.send_close_ok();
            framed.flush().await?;
            framed.close().await;
            Err(Failed::ClosedByClient)
        }
        outcome => outcome,
    }
}

/// The three round trips: `start` logs the client in, `tune` agrees on limits, and `open` enters a virtual host.
async fn negotiate(
    framed: &mut FramedSocket,
    names: &mut ClientNames,
    broker: &Arc<Broker>,
    settings: &Settings,
) -> Result<Opened, Failed> {
    let peer = framed.transport.peer();
    let offered = Mechanism::offered(settings, peer.certificate().is_some());
    framed.send(0, &start_method(settings, broker.feature_flags().client_version(), &offered).into());
    framed.flush().await?;
    let start_ok = match read_method(framed).await? {
        Method::ConnectionStartOk(start_ok) => start_ok,
        other => return Err(out_of_turn(&other)),
    };
    let client = ClientProperties::read(&start_ok.client_properties);
    names.name.clone_from(&client.name);
    let (mechanism, user) = login(broker, settings, &mut framed.transport, &peer, &offered, &start_ok, &client).await?;
    names.user = Some(user.name.to_string());

    warren_broker::field_json::check_depth(&start_ok.client_properties)
        .map_err(|error| ProtocolError::new(ReplyCode::SyntaxError, format!("invalid client properties: {error}")))?;
    framed.send(0, &settings.tuning.offer().into());
    framed.flush().await?;
    let tuning = match read_method(framed).await? {
        Method::ConnectionTuneOk(tune_ok) => agree(settings, &tune_ok)?,
        other => return Err(out_of_turn(&other)),
    };
    framed.tuned(tuning.frame_max, tuning.heartbeat);

    let open: ConnectionOpen = match read_method(framed).await? {
        Method::ConnectionOpen(open) => open,
        other => return Err(out_of_turn(&other)),
    };
    let vhost = open.virtual_host.to_string();
    let admitting = admit(broker, &user, &vhost, settings.max_connections, None);
    let admission =
        framed.transport.unless_abandoned(admitting).await.map_err(FramedError::Io)?.map_err(not_admitted)?;
    framed.send(0, &ConnectionOpenOk::default().into());
    framed.flush().await?;
    Ok(Opened { user, vhost, mechanism, tuning, client, admission })
}

fn agree(settings: &Settings, reply: &ConnectionTuneOk) -> Result<Tuning, ProtocolError> {
    settings.tuning.agree(reply)
}

/// The next method on channel 0; everything else is out of turn before the connection is open.
async fn read_method(framed: &mut FramedSocket) -> Result<Method, Failed> {
    let frame = framed.read_frame().await??;
    if frame.channel != 0 || frame.kind != FrameKind::Method {
        let text = "frame on a channel before the connection is open";
        return Err(ProtocolError::new(ReplyCode::UnexpectedFrame, text).into());
    }
    match Method::decode(&frame.payload)? {
        Method::ConnectionClose(_) => Err(Failed::ClosedByClient),
        method => Ok(method),
    }
}

fn out_of_turn(method: &Method) -> Failed {
    let (class, id) = method.ids();
    let text = format!("method {class}.{id} is out of turn");
    ProtocolError::new(ReplyCode::CommandInvalid, text).in_method(method.ids()).into()
}

/// Sends `connection.close`, and gives the client a moment to reply.
async fn refuse(framed: &mut FramedSocket, error: &ProtocolError) -> Result<(), FramedError> {
    framed.send(0, &super::close_method(error).into());
    framed.flush().await?;

    // Closing the socket with unread input would reset it, and the client might never see the reason.
    let read_on = async {
        loop {
            match framed.read_frame().await {
                Ok(Ok(frame)) if frame.channel == 0 && frame.kind == FrameKind::Method => {
                    match Method::decode(&frame.payload) {
                        Ok(Method::ConnectionCloseOk(_)) => return,
                        Ok(Method::ConnectionClose(ConnectionClose { .. })) => {
                            framed.send_close_ok();
                            let _ = framed.flush().await;
                            return;
                        }
                        Ok(_) | Err(_) => {}
                    }
                }
                Ok(Ok(_)) => {}
                // After a framing error no reply can be recognised, so wait for the timeout.
                Ok(Err(_)) => std::future::pending().await,
                Err(_) => return,
            }
        }
    };
    let _ = tokio::time::timeout(CLOSE_OK_TIMEOUT, read_on).await;
    Ok(())
}

fn not_admitted(refusal: Refusal) -> ProtocolError {
    let error = match refusal {
        Refusal::NodeLimit { .. } | Refusal::NoSlot => {
            ProtocolError::new(ReplyCode::NotAllowed, format!("connection refused: {refusal}"))
        }
        Refusal::Isolated(_) => ProtocolError::new(ReplyCode::ConnectionForced, refusal.to_string()),
        Refusal::VhostAccess(error) | Refusal::Standby(error) | Refusal::ClusterLimit(error) => {
            from_broker(error).on_connection()
        }
    };
    error.in_method(ConnectionOpen::IDS)
}

fn start_method(settings: &Settings, version: &str, mechanisms: &[Mechanism]) -> ConnectionStart {
    let mut capabilities = FieldTable::new();
    for name in [
        "publisher_confirms",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "consumer_priorities",
        "authentication_failure_close",
        "per_consumer_qos",
        "direct_reply_to",
    ] {
        capabilities.push(name, true);
    }

    let mut properties = FieldTable::new()
        .with("capabilities", capabilities)
        .with("cluster_name", settings.cluster_name.as_str())
        .with("copyright", "Copyright (c) the Warren authors")
        .with("information", "Licensed under the Apache License 2.0")
        .with("platform", identity::PRODUCT)
        .with("product", identity::CLIENT_PRODUCT)
        .with("version", version)
        // Some clients cannot read a 64-bit field. The largest setting, 512 MiB, fits into 32 bits.
        .with("warren_max_message_size", FieldValue::I32(i32::try_from(settings.max_message_size).unwrap_or(i32::MAX)))
        .with("warren_version", identity::VERSION);
    for (name, value) in settings.server_properties.iter() {
        properties.set(name, value.clone());
    }

    ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: properties,
        mechanisms: Bytes::from(mechanisms.iter().copied().map(Mechanism::name).collect::<Vec<_>>().join(" ")),
        locales: Bytes::from_static(b"en_US"),
    }
}

impl Failed {
    /// Logs the failure, at a level that fits its cause.
    pub fn log(&self, peer: SocketAddr, ClientNames { user, name }: ClientNames) {
        match self {
            // The login code has already logged this failure with its reason.
            Failed::Login => {}
            Failed::ClosedByClient => debug!(%peer, "{self}"),
            Failed::FramedSocket(error) => info!(%peer, %error, "connection lost during the handshake"),
            Failed::Refused(error) => error!(%peer, user, name, %error, "connection refused"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nine_capabilities_are_announced_and_the_operator_may_override_entries() {
        let mut settings = Settings::default();
        settings.server_properties.push("product", "Custom");
        settings.server_properties.push("site", "here");
        let start = start_method(&settings, identity::CLIENT_VERSION, &[]);
        let table = start.server_properties;
        assert_eq!(table.get("capabilities").and_then(|c| c.as_table()).map(FieldTable::len), Some(9));
        assert_eq!(table.get("product").and_then(|p| p.as_str()), Some("Custom"));
        assert_eq!(table.get("site").and_then(|p| p.as_str()), Some("here"));
        assert_eq!((start.version_major, start.version_minor), (0, 9));
    }

    #[test]
    fn what_the_server_uses_is_picked_out_of_the_clients_properties() {
        let table = FieldTable::new()
            .with("connection_name", "worker")
            .with("capabilities", FieldTable::new().with("consumer_cancel_notify", true).with("other", 1));
        let client = ClientProperties::read(&table);
        assert_eq!(client.name.as_deref(), Some("worker"));
        assert!(client.consumer_cancel_notify);
        assert!(!client.connection_blocked);
        assert!(!client.authentication_failure_close);
        assert_eq!(client.encoded, table.to_bytes());
    }
}

//! From the first byte to CONNECTED.

use std::io;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value};
use tokio::time::timeout_at;
use warren_broker::access::{Client, Principal};
use warren_broker::stats::Protocol;
use warren_broker::{ConnectionInfo, ProtocolState, identity};
use warren_connection::{Admitted, ClientNames, Framing, LoginAttempt, Refusal, Transport};
use warren_proto::stomp::{Decoder, Frame, Headers, InvalidHeader, Version};
use warren_proto::table::FieldTable;

use crate::arguments::random_name;
use crate::connection::Connection;
use crate::fault::{End, Fault};
use crate::framed_socket::{FramedSocket, Heartbeats};
use crate::service::Stomp;

/// The shortest interval of heartbeats, in ms.
const MIN_HEARTBEAT: u32 = 1000;

/// A client that has logged in.
pub struct Opened {
    pub user: Arc<Principal>,
    pub admission: Admitted,
    pub info: ConnectionInfo,
    pub state: StompState,
}

/// What listings show of a connection.
#[derive(Debug, Clone)]
pub struct StompState {
    pub session_id: String,
    pub version: Version,
    implicit_connect: bool,
}

impl ProtocolState for StompState {
    fn columns(&self) -> Map<String, Value> {
        Map::from_iter([
            ("session_id".to_owned(), self.session_id.as_str().into()),
            ("version".to_owned(), self.version.name().into()),
            ("implicit_connect".to_owned(), self.implicit_connect.into()),
        ])
    }
}

pub async fn open(stomp: Arc<Stomp>, transport: Transport, framing: Framing) -> Option<Box<Connection>> {
    let peer = transport.peer_addr();
    let mut socket = FramedSocket::new(Arc::clone(&stomp), transport);
    let mut names = ClientNames::default();
    let end = match stomp.accept(&mut socket, framing, &mut names).await {
        Ok(opened) => {
            tracing::info!(%peer, user = opened.info.user, vhost = opened.info.vhost, "STOMP connection opened");
            return Some(Connection::new(stomp, socket, opened));
        }
        Err(end) => end,
    };
    match &end {
        End::Fault(fault) => {
            tracing::error!(%peer, user = names.user, reason = fault.to_string(), "STOMP connection refused")
        }
        // A load balancer's health check connects and leaves.
        End::Lost(error) if error.kind() != io::ErrorKind::UnexpectedEof && !warren_net::is_reset(error) => {
            tracing::info!(%peer, %error, "STOMP connection closed before CONNECT")
        }
        End::Lost(_) | End::Disconnected => {}
    }
    socket.send_last_frame(&end, None);
    socket.close(&end).await;
    None
}

impl Stomp {
    async fn accept(
        &self,
        socket: &mut FramedSocket,
        framing: Framing,
        names: &mut ClientNames,
    ) -> Result<Opened, End> {
        let settings = &self.settings;
        let transport = &mut socket.transport;
        let deadline = transport.login_deadline(settings.login_timeout);
        let connect = timeout_at(deadline, self.read_connect(transport, framing)).await;
        let connect = connect.map_err(|elapsed| End::Lost(elapsed.into()))??;
        let implicit_connect = connect.is_none();
        let connect = connect.unwrap_or_default();
        if implicit_connect && !settings.implicit_connect {
            return Err(Fault::NotConnected.into());
        }

        let version = Version::negotiate(connect.headers().text("accept-version")?.unwrap_or("1.0"))
            .ok_or(Fault::VersionMismatch)?;
        let headers = connect.headers_in(version);
        socket.heartbeats = heartbeats(headers.text("heart-beat")?.unwrap_or("0,0"))?;
        let vhost = headers.text("host")?.unwrap_or(&settings.default_vhost);

        let (user, mechanism) = self.log_in(&headers, vhost, transport).await?;
        names.user = Some(user.name.to_string());
        let slots = Some(if framing == Framing::WebSocket { &self.websockets } else { &self.native });
        let admission = warren_connection::admit(&self.broker, &user, vhost, settings.max_connections, slots);
        let admission = transport.unless_abandoned(admission).await.map_err(End::Lost)?;
        let admission = admission.map_err(|refusal| match refusal {
            Refusal::VhostAccess(_) => Fault::VhostRefused { vhost: vhost.to_owned() },
            limit => Fault::NotAdmitted(limit),
        })?;

        let info = ConnectionInfo {
            client_properties: FieldTable::new().with("product", "STOMP client").to_bytes(),
            heartbeat: (socket.heartbeats.receive / 1000).try_into().unwrap_or(u16::MAX),
            ..transport.connection_info(protocol(version, framing), &user.name, vhost, mechanism)
        };
        let state = StompState { session_id: random_name("session"), version, implicit_connect };
        if !implicit_connect {
            self.send_connected(socket, &state);
        }
        Ok(Opened { user, admission, info, state })
    }

    /// `None` if the first frame is another one. That stays in the input, because it may be large.
    async fn read_connect(&self, transport: &mut Transport, framing: Framing) -> Result<Option<Frame>, End> {
        if framing != transport.framing() {
            transport.upgrade(self.endpoint()).await.map_err(End::Lost)?;
        }
        let mut decoder = Decoder::default();
        let limit = self.settings.max_connect_size.min(self.settings.max_frame_size);
        let parse = |input: &mut BytesMut| {
            Decoder::skip_padding(input);
            let may_be = |command: &str| command.bytes().zip(input.iter()).all(|(expected, byte)| expected == *byte);
            if !["CONNECT\n", "CONNECT\r", "STOMP\n", "STOMP\r"].into_iter().any(may_be) {
                return Some(Ok(None));
            }
            decoder.decode(input, limit).transpose().map(|frame| frame.map(Some))
        };
        Ok(transport.receive(parse).await.map_err(End::Lost)??)
    }

    /// Returns the user and the mechanism. A client whose credentials fail is kept waiting, and is not told why.
    async fn log_in(
        &self,
        headers: &Headers<'_>,
        vhost: &str,
        transport: &mut Transport,
    ) -> Result<(Arc<Principal>, &'static str), End> {
        let settings = &self.settings;
        let access = self.broker.access();
        let peer = transport.peer();
        let basic = transport.take_authorization().filter(|_| settings.use_http_auth).and_then(|value| basic(&value));
        let (login, passcode) = match &basic {
            Some((name, password)) => (Some(name.as_str()), Some(password.as_bytes())),
            None => (headers.text("login")?, headers.get("passcode")),
        };

        let client = Client { vhost: Some(vhost.to_owned()), ..peer.client() };
        // Never log in by certificate over WebSocket: a browser presents its certificate for any page that opens one.
        let by_certificate = login.is_none() && transport.framing() == Framing::Stream;
        let (claimed, mechanism, user) = match peer.certificate().zip(settings.certificate_login) {
            Some((certificate, from)) if by_certificate => {
                let user = transport.unless_abandoned(access.authenticate_certificate(certificate, from, client)).await;
                (certificate.login_name(from).unwrap_or_default(), "EXTERNAL", user)
            }
            _ => {
                let name = login.unwrap_or(&settings.default_user);
                let password = passcode.or((name == settings.default_user).then_some(settings.default_pass.as_bytes()));
                let user = access.authenticate(name, password.unwrap_or_default(), client);
                (name.to_owned(), "PLAIN", transport.unless_abandoned(user).await)
            }
        };

        let user = user.map_err(End::Lost)?;
        if let Err(error) = &user {
            tracing::warn!(peer = %peer.address, reason = error.to_string(), "STOMP login failed");
        }
        let failure_delay = settings.auth_failure_delay;
        let attempt =
            LoginAttempt { protocol: Protocol::Stomp, claimed: &claimed, user: user.as_deref().ok(), failure_delay };
        attempt.finish(&self.broker, transport).await;
        user.map(|user| (user, mechanism)).map_err(|error| match error.loopback_rule() {
            Some(rule) => Fault::LoopbackOnly(rule.clone()).into(),
            None => Fault::LoginRefused { user: claimed }.into(),
        })
    }

    fn send_connected(&self, socket: &mut FramedSocket, state: &StompState) {
        let Heartbeats { send, receive } = socket.heartbeats;
        socket.send("CONNECTED", &Bytes::new(), |frame| {
            if !self.settings.hide_server_info {
                // Name RabbitMQ first. Client libraries choose their dialect, such as the name of the prefetch header,
                // by the first product.
                let version = self.broker.feature_flags().client_version();
                frame.header("server", format!("RabbitMQ/{version} Warren/{}", identity::VERSION));
            }
            frame.header("session", &state.session_id).header("heart-beat", format!("{send},{receive}"));
            frame.header("version", state.version.name());
        });
    }
}

/// The user and the password in an `Authorization` header (RFC 7617).
fn basic(authorization: &str) -> Option<(String, String)> {
    let (_, encoded) = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

fn heartbeats(offer: &str) -> Result<Heartbeats, InvalidHeader> {
    let interval = |text: &str| text.trim().parse().ok().map(|ms: u32| if ms == 0 { 0 } else { ms.max(MIN_HEARTBEAT) });
    offer
        .split_once(',')
        .and_then(|(sends, wants)| Some(Heartbeats { send: interval(wants)?, receive: interval(sends)? }))
        .ok_or(InvalidHeader { name: "heart-beat", expected: "two numbers of milliseconds, such as 10000,10000" })
}

fn protocol(version: Version, framing: Framing) -> &'static str {
    let web = match version {
        Version::V10 => "Web STOMP 1.0",
        Version::V11 => "Web STOMP 1.1",
        Version::V12 => "Web STOMP 1.2",
    };
    if framing == Framing::WebSocket { web } else { web.trim_start_matches("Web ") }
}

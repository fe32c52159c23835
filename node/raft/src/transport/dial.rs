//! One attempt to reach a listener: connect, prove the secret, and check who replied.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use warren_net::Socket;
use warren_net::tcp::{self, TcpStream};
use warren_proto::peer::{ChallengeReply, ChallengeRequest, Hello, Nonce, challenge_reply, challenge_request};

use super::encryption::{self, ClientTls, Cutoff, DialedSocket, Encryption};
use super::secret::{self, NONCE_LEN, Side};
use super::tls::{self, DialTls, KeyOutcome};
use super::wire::peer_client::PeerClient;
use super::{
    BASE_WINDOW, Incompatibility, Introduction, KEEPALIVE_TIMEOUT, MAX_MESSAGE, MIN_PROTOCOL, PROTOCOL, QUIET_KEEPALIVE,
};

/// Shorter than the second after which TCP repeats a lost SYN, so that a redial comes first.
pub(super) const CONNECT_TIME: Duration = Duration::from_millis(600);
/// For the challenge: two round trips.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);
const TLS_HANDSHAKE_TIME: Duration = Duration::from_secs(3);
/// Replaces both handshake timeouts for the command line. It dials only once, so it has to outlast a pause of the node.
pub(super) const CLIENT_HANDSHAKE_TIME: Duration = Duration::from_secs(10);

/// Why a request was not sent: its connection had closed before.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub(super) struct ConnectionClosed;

/// How the dialer introduces itself.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub name: String,
    pub incarnation: u64,
    pub start: u64,
    pub introduction: Option<Arc<dyn Introduction>>,
    pub tls: Option<DialTls>,
    pub encryption: Encryption,
}

impl Identity {
    /// A command-line client.
    pub(crate) fn client(ClientTls { certificates, encryption }: ClientTls) -> Self {
        let tls = certificates.map(DialTls::Client);
        Identity { name: String::new(), incarnation: 0, start: 0, introduction: None, tls, encryption }
    }

    pub(super) fn is_client(&self) -> bool {
        self.name.is_empty()
    }

    /// How long to wait for a step of the handshake, for which a node would wait `of_node`.
    fn handshake_time(&self, of_node: Duration) -> Duration {
        if self.is_client() { CLIENT_HANDSHAKE_TIME } else { of_node }
    }

    /// The product version and the handshake payload.
    pub(crate) fn introduce(&self) -> (String, Bytes) {
        match &self.introduction {
            Some(introduction) => (introduction.version(), introduction.handshake_payload()),
            None => (env!("CARGO_PKG_VERSION").to_owned(), Bytes::new()),
        }
    }

    /// See [`Introduction::verify_handshake`].
    pub(crate) fn verify_handshake(&self, name: &str, version: &str, payload: &[u8]) -> Result<(), Incompatibility> {
        self.introduction.as_ref().map_or(Ok(()), |introduction| introduction.verify_handshake(name, version, payload))
    }
}

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum DialError {
    #[error("authentication failed: {0}")]
    AuthenticationFailed(String),
    #[error("{0}")]
    Unreachable(String),
    /// Either end has refused the other's [`Introduction`].
    #[error("{0}")]
    Incompatible(String),
    /// The host is up, but nothing listens on the port.
    #[error("{0}")]
    Refused(String),
}

/// Why the challenge was not passed.
enum ChallengeError {
    /// The listener has refused plain text.
    EncryptionRequired,
    Failed(DialError),
}

impl From<DialError> for ChallengeError {
    fn from(error: DialError) -> Self {
        ChallengeError::Failed(error)
    }
}

impl From<ChallengeError> for DialError {
    fn from(error: ChallengeError) -> Self {
        match error {
            ChallengeError::EncryptionRequired => DialError::Unreachable(
                "the listener requires encryption, but the TLS handshake did not reach it".into(),
            ),
            ChallengeError::Failed(error) => error,
        }
    }
}

/// Where a stream leads beyond the address to which it is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The stream ends on the host to which it is connected.
    Direct,
    /// A relay passes it on to a host that may be another.
    Onward,
}

/// A connection that is ready for requests.
#[derive(Clone)]
pub(crate) struct Dialed {
    pub client: PeerClient<Channel>,
    /// What the listener said of itself; `None` over the admin socket.
    pub listener: Option<Nonce>,
    pub tls: bool,
}

fn endpoint(uri: String, keepalive: Duration) -> Result<Endpoint, DialError> {
    Ok(Endpoint::from_shared(uri)
        .map_err(|e| DialError::Unreachable(format!("not an address: {e}")))?
        .executor(super::inline::Executor)
        .connect_timeout(CONNECT_TIME)
        .tcp_nodelay(true)
        .initial_stream_window_size(BASE_WINDOW)
        .initial_connection_window_size(BASE_WINDOW)
        .http2_keep_alive_interval(keepalive)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

async fn connect(uri: String, keepalive: Duration) -> Result<PeerClient<Channel>, DialError> {
    let channel = endpoint(uri, keepalive)?.connect().await.map_err(|e| not_connected(&e))?;
    Ok(client(channel))
}

/// Runs HTTP/2 over an open socket. The channel cannot reconnect: a new connection must pass the challenge again.
async fn connect_over(
    socket: DialedSocket,
    uri: String,
    keepalive: Duration,
) -> Result<PeerClient<Channel>, DialError> {
    let mut socket = Some(TokioIo::new(socket));
    let once = tower::service_fn(move |_| std::future::ready(socket.take().ok_or(ConnectionClosed)));
    endpoint(uri, keepalive)?.connect_with_connector(once).await.map(client).map_err(|e| not_connected(&e))
}

fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
}

/// Tells the innermost cause: "Connection refused" rather than "transport error".
pub(super) fn not_connected(error: &(dyn std::error::Error + 'static)) -> DialError {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    match cause.downcast_ref::<io::Error>() {
        Some(io) if io.kind() == io::ErrorKind::ConnectionRefused => DialError::Refused(cause.to_string()),
        _ => DialError::Unreachable(cause.to_string()),
    }
}

/// The admin socket: whoever may open it is trusted.
pub(crate) async fn unix(path: &Path) -> Result<Dialed, DialError> {
    let short = super::socket_path::SocketPath::new(path).map_err(|error| DialError::Unreachable(error.to_string()))?;
    let path = short.path.to_str().ok_or_else(|| DialError::Unreachable("the socket's path is not UTF-8".into()))?;
    Ok(Dialed { client: connect(format!("unix://{path}"), QUIET_KEEPALIVE).await?, listener: None, tls: false })
}

/// Waits for a lookup of its own. A running node connects through its [`Resolver`](super::resolver::Resolver).
pub(super) async fn connect_tcp(address: &str) -> Result<TcpStream, DialError> {
    connect_any(tcp::resolve(address).await.map_err(|e| not_connected(&e))?).await
}

/// Gives each of a host's addresses its own timeout, so that a dead one does not hide the others.
pub(super) async fn connect_any(addresses: Vec<SocketAddr>) -> Result<TcpStream, DialError> {
    let mut failure = DialError::Unreachable("the host has no address".into());
    for resolved in addresses {
        failure = match timeout(CONNECT_TIME, tcp::connect(resolved)).await {
            Ok(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream).map_err(|e| not_connected(&e)),
            Ok(Err(error)) => not_connected(&error),
            Err(_) => DialError::Unreachable("connecting timed out".into()),
        };
    }
    Err(failure)
}

/// `host:port`, with the challenge passed both ways.
pub(crate) async fn tcp(address: &str, secret: &[u8], me: &Identity, keepalive: Duration) -> Result<Dialed, DialError> {
    over(|| connect_tcp(address), Reach::Direct, address, &[secret], me, keepalive).await
}

/// [`tcp`] over a stream that `open` makes, which may lead through a relay. It is called again whenever the listener
/// turns down a kind of protection: certificates, a derived key, or none. The `secrets` are tried in order.
pub(super) async fn over<F: Future<Output = Result<TcpStream, DialError>>>(
    open: impl Fn() -> F,
    reach: Reach,
    address: &str,
    secrets: &[&[u8]],
    me: &Identity,
    keepalive: Duration,
) -> Result<Dialed, DialError> {
    let open = || async { Socket::new(open().await?).map_err(|e| not_connected(&e)) };
    let tls_time = me.handshake_time(TLS_HANDSHAKE_TIME);
    let attempt = Attempt { address, me, keepalive, reach };

    if let Some(tls) = &me.tls
        && let Some(socket) = Box::pin(tls.secure(open().await?, address, tls_time)).await?
    {
        return Ok(attempt.authenticate(socket, secrets).await?);
    }

    let mut unused = Some(open().await?);
    if let Some(socket) = unused.take_if(|socket| me.encryption == Encryption::OnRequest || attempt.is_local(socket)) {
        match attempt.authenticate(socket, secrets).await {
            Err(ChallengeError::EncryptionRequired) => {}
            outcome => return Ok(outcome?),
        }
    }

    for secret in secrets {
        let socket = match unused.take() {
            Some(socket) => socket,
            None => open().await?,
        };
        match Box::pin(tls::offer_key(socket, secret, me, tls_time)).await? {
            KeyOutcome::Accepted(socket) => return Ok(attempt.authenticate(socket, &[secret]).await?),
            KeyOutcome::WrongSecret => {}
            KeyOutcome::Unsupported(error) if me.requires_encryption() => return Err(error),
            KeyOutcome::Unsupported(_) => return Ok(attempt.authenticate(open().await?, secrets).await?),
        }
    }
    Err(authentication_failed("wrong cluster secret", secrets))
}

/// What the connections of one dial have in common.
struct Attempt<'a> {
    address: &'a str,
    me: &'a Identity,
    keepalive: Duration,
    reach: Reach,
}

impl Attempt<'_> {
    /// Whether the socket's bytes stay on this host.
    fn is_local(&self, socket: &Socket) -> bool {
        socket.is_loopback() && self.reach == Reach::Direct
    }

    /// Starts HTTP/2 on the socket, and passes the challenge with one of the secrets.
    async fn authenticate(&self, socket: Socket, secrets: &[&[u8]]) -> Result<Dialed, ChallengeError> {
        let Attempt { address, me, keepalive, .. } = *self;
        let tls = socket.tls_info().is_some();
        let cutoff = Cutoff::default();
        if !tls && !self.is_local(&socket) {
            cutoff.arm(me);
        }
        let mut client = connect_over(DialedSocket { socket, cutoff }, format!("http://{address}"), keepalive).await?;

        let mut refusal = "there is no secret".to_owned();
        for secret in secrets {
            // Try each secret on the same connection. A wrong proof uses up its challenge, but the connection stays open.
            let handshake = timeout(me.handshake_time(HANDSHAKE_TIME), challenge(&mut client, secret, me)).await;
            match handshake.map_err(|_| DialError::Unreachable("no reply to the challenge".into()))? {
                Ok(listener) => return Ok(Dialed { client, listener: Some(listener), tls }),
                Err(ChallengeError::Failed(DialError::AuthenticationFailed(reason))) => refusal = reason,
                Err(error) => {
                    if let (ChallengeError::Failed(DialError::Incompatible(reason)), Some(own)) =
                        (&error, &me.introduction)
                    {
                        own.refused(reason);
                    }
                    return Err(error);
                }
            }
        }
        Err(authentication_failed(&refusal, secrets).into())
    }
}

fn authentication_failed(reason: &str, secrets: &[&[u8]]) -> DialError {
    DialError::AuthenticationFailed(match secrets.iter().find_map(|own| secret::stray_character(own)) {
        Some(hint) => format!("{reason}; {hint}"),
        None => reason.to_owned(),
    })
}

async fn challenge(client: &mut PeerClient<Channel>, secret: &[u8], me: &Identity) -> Result<Nonce, ChallengeError> {
    let (version, introduction) = me.introduce();
    let hello = Hello {
        protocol: PROTOCOL,
        nonce: secret::nonce().map_err(|e| DialError::Unreachable(format!("no random bytes: {e}")))?,
        name: me.name.clone(),
        incarnation: me.incarnation,
        start: me.start,
        version,
        introduction,
    };
    let step = challenge_request::Step::Hello(hello.clone());
    let reply = client.challenge(ChallengeRequest { step: Some(step) }).await.map_err(refused)?.into_inner();

    let ChallengeReply { step: Some(challenge_reply::Step::Nonce(nonce)) } = reply else {
        return Err(DialError::Unreachable("the listener did not reply to the challenge".into()).into());
    };
    if nonce.nonce.len() != NONCE_LEN {
        return Err(DialError::AuthenticationFailed("the listener's challenge has the wrong length".into()).into());
    }
    if nonce.protocol < MIN_PROTOCOL {
        return Err(DialError::Unreachable(format!("peer protocol {} is too old", nonce.protocol)).into());
    }

    // The dialer proves first. The listener's payload is trusted only after its own proof.
    let proof = secret::prove(secret, Side::Dialer, &hello, &nonce);
    let step = challenge_request::Step::Proof(proof);
    let reply = client.challenge(ChallengeRequest { step: Some(step) }).await;
    if let (Err(refusal), Some(introduction)) = (&reply, &me.introduction)
        && secret::verify(secret, Side::Listener, &hello, &nonce, refusal.details())
    {
        introduction.refused_by(&nonce.name, &nonce.introduction);
    }

    match reply.map_err(refused)?.into_inner().step {
        Some(challenge_reply::Step::Proof(proof)) if secret::verify(secret, Side::Listener, &hello, &nonce, &proof) => {
            me.verify_handshake(&nonce.name, &nonce.version, &nonce.introduction)
                .map_err(|error| DialError::Incompatible(error.to_string()))?;
            Ok(nonce)
        }
        _ => Err(DialError::AuthenticationFailed("the listener does not know the cluster's secret".into()).into()),
    }
}

fn refused(status: Status) -> ChallengeError {
    let reason = status.message().to_owned();
    match status.code() {
        Code::Unauthenticated if status.metadata().contains_key(encryption::HEADER) => {
            ChallengeError::EncryptionRequired
        }
        Code::Unauthenticated => DialError::AuthenticationFailed(reason).into(),
        Code::OutOfRange => DialError::Incompatible(reason).into(),
        _ => DialError::Unreachable(reason).into(),
    }
}

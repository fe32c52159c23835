//! Calls to the servers of an etcd cluster.
//!
//! A login belongs to one connection, and both are given up at the first failure. The reason is that a stale token
//! causes no recognisable error: it holds an index of etcd's log, and a rebuilt server waits for that index instead of
//! refusing the token.

use std::error::Error;
use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;
use warren_net::tcp::{self, Address as _};

use super::EtcdSettings;
use super::messages::{AuthenticateRequest, Call};
use crate::http::authority;
use crate::{MAX_ERROR_TEXT, RegistryError, TIMEOUT};

type Cause = Box<dyn Error + Send + Sync>;

/// A client of equivalent servers, for threads that may block.
pub struct Client {
    runtime: Handle,
    servers: Arc<Servers>,
}

impl Client {
    /// Loads the certificates. Connections will run on the current runtime.
    pub fn new(settings: &EtcdSettings) -> Result<Self, RegistryError> {
        let mut addresses: Vec<String> = settings.endpoints.values().cloned().collect();
        if settings.host.is_some() || addresses.is_empty() {
            addresses.push(authority(settings.host.as_deref().unwrap_or("localhost"), settings.port));
        }

        let tls = settings.tls.as_ref().map(warren_net::TlsConnector::new).transpose()?.map(|tls| {
            // etcd serves HTTP/1.1 on the same port, to clients that do not ask for HTTP/2.
            let mut config = ClientConfig::clone(&tls.config());
            config.alpn_protocols = vec![b"h2".to_vec()];
            TlsConnector::from(Arc::new(config))
        });
        let login =
            settings.username.clone().map(|name| AuthenticateRequest { name, password: settings.password.clone() });

        let servers = Servers { addresses, tls, login, session: Mutex::default() };
        Ok(Client { runtime: Handle::current(), servers: Arc::new(servers) })
    }

    /// Tries the servers in turn. The request must be safe to repeat.
    pub fn call<C: Call>(&self, request: C) -> Result<C::Reply, RegistryError> {
        // Run the call in a task, which is cancelled when the runtime shuts down. A timer that this thread polled would
        // panic instead.
        let servers = Arc::clone(&self.servers);
        self.runtime.block_on(self.runtime.spawn(async move { servers.call(request).await }))?
    }
}

struct Servers {
    /// `host:port` of each; at least one.
    addresses: Vec<String>,
    tls: Option<TlsConnector>,
    /// `None` if etcd has no authentication, or takes the user from the client's certificate.
    login: Option<AuthenticateRequest>,
    /// The session of the last call if that succeeded, with the index of its server.
    session: Mutex<Option<(usize, Session)>>,
}

impl Servers {
    async fn call<C: Call>(&self, request: C) -> Result<C::Reply, RegistryError> {
        let mut first = 0;
        let kept = self.session.lock().take();
        if let Some((index, mut session)) = kept {
            if let Ok(Ok(reply)) = tokio::time::timeout(TIMEOUT, session.call(request.clone())).await {
                *self.session.lock() = Some((index, session));
                return Ok(reply);
            }
            // Try this server last, since the fault may lie with the server and not with the session.
            first = (index + 1) % self.addresses.len();
        }

        let mut index = first;
        loop {
            let reply = self.call_anew(index, request.clone()).await;
            index = (index + 1) % self.addresses.len();
            if index == first || !matches!(reply, Err(RegistryError::Unreachable { .. })) {
                return reply;
            }
        }
    }

    /// Makes a call in a new session with one server, and keeps the session if it succeeds.
    async fn call_anew<C: Call>(&self, index: usize, request: C) -> Result<C::Reply, RegistryError> {
        let address = &self.addresses[index];
        let exchange = async {
            let mut session = self.open(address).await?;
            let reply = session.call(request).await?;
            *self.session.lock() = Some((index, session));
            Ok::<_, Cause>(reply)
        };
        let reply = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        reply.map_err(|cause| failure(address, &*cause))
    }

    /// Connects and logs in.
    async fn open(&self, address: &str) -> Result<Session, Cause> {
        let stream = tcp::connect(address).await?;
        stream.set_nodelay(true)?;
        let channel = match &self.tls {
            Some(tls) => {
                let (host, _) = address.host_and_port().unwrap_or_default();
                channel(address, tls.connect(ServerName::try_from(host)?, stream).await?).await?
            }
            None => channel(address, stream).await?,
        };

        let mut session = Session { grpc: Grpc::new(channel), token: None };
        if let Some(login) = &self.login {
            match session.call(login.clone()).await {
                Ok(reply) => session.token = Some(reply.token.parse()?),
                // Go on without a token, as etcd's own client does. If authentication is enabled later, a call fails
                // and the next session logs in.
                Err(cause) if cause.downcast_ref::<Status>().is_some_and(is_authentication_off) => {}
                Err(cause) => return Err(cause),
            }
        }
        Ok(session)
    }
}

/// etcd has other errors with this code, and its clients tell them apart by their text.
fn is_authentication_off(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.message() == "etcdserver: authentication is not enabled"
}

/// A connection, and the proof of the login that was made over it.
struct Session {
    grpc: Grpc<Channel>,
    token: Option<AsciiMetadataValue>,
}

impl Session {
    async fn call<C: Call>(&mut self, message: C) -> Result<C::Reply, Cause> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }

        self.grpc.ready().await?;
        let codec = ProstCodec::<C, C::Reply>::default();
        Ok(self.grpc.unary(request, PathAndQuery::from_static(C::PATH), codec).await?.into_inner())
    }
}

/// Runs HTTP/2 over an open stream. The channel cannot reconnect, since a new connection needs a new login.
async fn channel(
    address: &str,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Channel, Cause> {
    let mut stream = Some(TokioIo::new(stream));
    let closed = || io::Error::from(io::ErrorKind::NotConnected);
    let once = tower::service_fn(move |_| std::future::ready(stream.take().ok_or_else(closed)));
    Ok(Endpoint::from_shared(format!("http://{address}"))?.connect_with_connector(once).await?)
}

/// Tells a refusal, which every server would repeat, from a failure of this server.
fn failure(server: &str, mut cause: &(dyn Error + 'static)) -> RegistryError {
    let server = server.to_owned();
    // The innermost cause says "Connection refused" rather than "transport error".
    while let Some(source) = cause.source() {
        cause = source;
    }

    let shorten = |text: &str| text.chars().take(MAX_ERROR_TEXT).collect::<String>();
    let Some(status) = cause.downcast_ref::<Status>() else {
        return RegistryError::Unreachable { server, cause: shorten(&cause.to_string()).into() };
    };
    let text = shorten(status.message());
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal => {
            RegistryError::Unreachable { server, cause: format!("{text:?}").into() }
        }
        code => RegistryError::CallRefused { server, code, text },
    }
}

//! A link over the other cluster's management listener: one `POST` for each call, on a connection that is kept.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::{Position, Url};
use warren_net::{Applied, Socket, TlsConnector, TlsOptions};

use super::{Dialer, IDLE_TIMEOUT, Link, LinkError, urls};
use crate::Error;

/// For TCP and TLS together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Twice the largest message. It also bounds the metadata that can be copied.
const MAX_REPLY: usize = 1 << 30;

#[derive(Debug, thiserror::Error)]
enum HttpError {
    #[error("timed out")]
    Timeout,
    #[error("the login was refused, or the user is not an administrator")]
    Unauthorised,
    #[error("it is not the management listener of Warren 0.4 or later")]
    NoRoute,
    #[error("HTTP status {0}")]
    Status(StatusCode),
    #[error("the reply is larger than 1 GiB")]
    TooLarge,
}

/// Dials management listeners. The query of an `https` URL has the TLS options, as that of a shovel's URI does.
#[derive(Debug, Clone, Copy)]
pub struct HttpDialer;

impl Dialer for HttpDialer {
    fn link(&self, url: &str) -> Result<Box<dyn Link>, Error> {
        let url = urls::parse(url)?;
        // Mistakes in the options are reported now, and not as a failure to connect.
        Tls::of(&url)?;

        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        Ok(Box::new(HttpLink { url, authorization, idle: Mutex::default() }))
    }
}

struct Tls {
    connector: TlsConnector,
    server_name: String,
}

impl Tls {
    /// Reads the certificates. `None` for a URL without TLS.
    fn of(url: &Url) -> Result<Option<Self>, Error> {
        let is_secure = url.scheme() == "https";
        let mut options = TlsOptions::default();
        let mut server_name = host(url).to_owned();
        for (key, value) in url.query_pairs() {
            if !is_secure {
                return Err(Error::IneffectiveOption { key: key.into_owned(), reason: "the URL is not https" });
            } else if key == "server_name_indication" {
                server_name = value.into_owned();
            } else if let Applied::NoEffect(reason) = options.set(&key, &value)? {
                return Err(Error::IneffectiveOption { key: key.into_owned(), reason });
            }
        }
        Ok(if is_secure { Some(Tls { connector: TlsConnector::new(&options)?, server_name }) } else { None })
    }
}

fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Drives the socket, and closes it when dropped.
    _task: JoinSet<hyper::Result<()>>,
}

struct HttpLink {
    url: Url,
    authorization: String,
    /// Only a connection whose last reply was read whole is kept, so a cancelled call leaves nothing behind.
    idle: Mutex<Vec<Connection>>,
}

impl Link for HttpLink {
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        self.call_within(request, IDLE_TIMEOUT)
    }

    fn call_within(&self, request: Bytes, reply_timeout: Duration) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        Box::pin(self.post(request, reply_timeout))
    }
}

impl HttpLink {
    async fn post(&self, body: Bytes, reply_timeout: Duration) -> Result<Bytes, LinkError> {
        let request = Request::post(format!("{}/api/standby/link", self.url.path().trim_end_matches('/')))
            .header(header::HOST, &self.url[Position::BeforeHost..Position::AfterPort])
            .header(header::AUTHORIZATION, self.authorization.as_str())
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .body(Full::new(body))?;

        let mut connection = timeout(CONNECT_TIMEOUT, self.connection()).await.map_err(|_| HttpError::Timeout)??;
        let response = timeout(reply_timeout, connection.sender.send_request(request)).await;
        let response = response.map_err(|_| HttpError::Timeout)??;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED => return Err(HttpError::Unauthorised.into()),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => return Err(HttpError::NoRoute.into()),
            status => return Err(HttpError::Status(status).into()),
        }

        let reply = read_body(response.into_body()).await?;
        self.idle.lock().push(connection);
        Ok(reply)
    }

    async fn connection(&self) -> Result<Connection, LinkError> {
        let kept = self.idle.lock().pop();
        if let Some(mut connection) = kept
            && connection.sender.ready().await.is_ok()
        {
            return Ok(connection);
        }

        // Each connection reads the certificates, so that renewed ones take effect.
        let tls = Tls::of(&self.url)?;
        let port = self.url.port_or_known_default().unwrap_or_default();
        let stream = warren_net::tcp::connect((host(&self.url), port)).await?;
        stream.set_nodelay(true)?;
        let mut socket = Socket::new(stream)?;
        if let Some(tls) = tls {
            socket = tls.connector.connect(socket, &tls.server_name).await?;
        }

        let (sender, driver) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(socket)).await?;
        let mut task = JoinSet::new();
        task.spawn(driver);
        Ok(Connection { sender, _task: task })
    }
}

async fn read_body(mut body: Incoming) -> Result<Bytes, LinkError> {
    let mut bytes = BytesMut::with_capacity(body.size_hint().lower().min(MAX_REPLY as u64) as usize);
    while let Some(frame) = timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| HttpError::Timeout)? {
        let data = frame?.into_data().unwrap_or_default();
        if bytes.len() + data.len() > MAX_REPLY {
            return Err(HttpError::TooLarge.into());
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}

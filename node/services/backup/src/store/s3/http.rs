//! Sends requests, with timeouts and retries.

use std::io::Read;
use std::time::{Duration, Instant};

use ureq::Proxy;
use ureq::http::{Method, Response};
use url::Url;
use warren_net::TlsConnector;

use super::refusal::{MAX_BYTES, Refusal, printable};
use super::{S3Error, xml};

/// An attempt fails after this time without progress. A request of this age gets no more than [`MIN_ATTEMPTS`].
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an upload waits for `100 Continue`, if it has asked for that. A store that ignores the request then gets
/// the body.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses between the attempts double, and add up to between 6 and 13 seconds.
const MAX_ATTEMPTS: u32 = 8;
/// One hung connection must not fail a backup. Three stay well below the time after which a schedule gives a run up.
const MIN_ATTEMPTS: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 100 });
/// Enough for a restore, which reads four pages of each of four queues at a time.
const IDLE_CONNECTIONS: usize = 16;
/// Above the size of any page.
const MAX_BODY_BYTES: u64 = 1 << 30;

#[derive(Clone)]
pub struct Request<'a> {
    pub method: Method,
    pub url: Url,
    /// The names are in lower case.
    pub headers: Vec<(&'static str, String)>,
    pub body: &'a [u8],
    /// A larger reply is an error.
    pub max_bytes: u64,
    /// Set if a refusal in plain text may be shown, without these secrets of the request.
    pub secrets: Option<Vec<String>>,
    /// Whether only a reply with an ETag is a success.
    pub needs_etag: bool,
}

impl Request<'_> {
    pub fn new(method: Method, url: Url) -> Self {
        Request {
            method,
            url,
            headers: Vec::new(),
            body: &[],
            max_bytes: MAX_BODY_BYTES,
            secrets: None,
            needs_etag: false,
        }
    }

    pub fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }
}

pub struct Http {
    agent: ureq::Agent,
    stall_timeout: Duration,
}

impl Http {
    /// `tls` is `None` only if no URL needs it. An attempt fails after `stall_timeout` without progress.
    pub fn new(tls: Option<TlsConnector>, proxy: Option<Proxy>, stall_timeout: Duration) -> Self {
        let config = ureq::Agent::config_builder()
            .timeout_resolve(Some(CONNECT_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_await_100(Some(CONTINUE_TIMEOUT))
            .timeout_per_read(Some(stall_timeout))
            .timeout_per_write(Some(stall_timeout))
            .max_idle_connections(IDLE_CONNECTIONS)
            .max_idle_connections_per_host(IDLE_CONNECTIONS)
            .http_status_as_error(false)
            // Use no redirects and no proxy from the environment, so that messages and tokens go only to the named host.
            .max_redirects(0)
            .proxy(proxy)
            .user_agent("warren");
        Http { agent: warren_net::http_agent(config, tls), stall_timeout }
    }

    /// Repeats an idempotent request after the errors that `may_pass`, with exponential backoff and jitter.
    pub fn retry<T>(
        &self,
        may_pass: impl Fn(&S3Error) -> bool,
        mut attempt: impl FnMut() -> Result<T, S3Error>,
    ) -> Result<T, S3Error> {
        let started = Instant::now();
        let mut pause = FIRST_PAUSE;
        for made in 1..MAX_ATTEMPTS {
            match attempt() {
                Err(error) if may_pass(&error) && (made < MIN_ATTEMPTS || started.elapsed() < self.stall_timeout) => {}
                outcome => return outcome,
            }
            std::thread::sleep(pause.mul_f64(0.5 + warren_env::random::rng().f64() / 2.0));
            pause *= 2;
        }
        attempt()
    }

    /// Makes one attempt, and returns the body of a successful reply.
    pub fn send(
        &self,
        Request { method, url, headers, body, max_bytes, secrets, needs_etag }: Request<'_>,
    ) -> Result<Vec<u8>, S3Error> {
        let failed = |cause: ureq::Error| S3Error::Connection { server: self.route_to(&url), cause: cause.into() };

        let has_body = method == Method::PUT || method == Method::POST;
        let request = ureq::http::Request::builder().method(method).uri(url.as_str());
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let sent = match has_body {
            true => request.body(body).map(|request| self.agent.run(request)),
            false => request.body(()).map(|request| self.agent.run(request)),
        };
        let mut response = sent.map_err(|_| S3Error::Unsendable)?.map_err(failed)?;
        if !response.status().is_success() {
            return Err(refusal(response, secrets.as_deref()));
        }

        let announced = response.body().content_length().unwrap_or(0);
        if announced > max_bytes {
            return Err(S3Error::TooLarge(max_bytes));
        }
        let mut content = Vec::with_capacity(announced as usize);
        let mut reader = response.body_mut().as_reader().take(max_bytes + 1);
        reader.read_to_end(&mut content).map_err(|error| failed(error.into()))?;
        if content.len() as u64 > max_bytes {
            return Err(S3Error::TooLarge(max_bytes));
        }

        // A gateway may have sent its status before it knew the outcome. No object of a backup is such a document.
        if content.len() as u64 <= MAX_BYTES && xml::is_error(&content) {
            return Err(Refusal::read(&content).into_error(response.status()));
        }
        if needs_etag && content.trim_ascii().is_empty() && !response.headers().contains_key("etag") {
            return Err(S3Error::Unconfirmed);
        }
        Ok(content)
    }

    /// Names a server, and the proxy on the way to it, without their secrets.
    fn route_to(&self, url: &Url) -> String {
        let server = url.origin().ascii_serialization();
        match self.agent.config().proxy() {
            Some(proxy) => format!("{server} through the proxy {}:{}", proxy.host(), proxy.port()),
            None => server,
        }
    }
}

fn refusal(mut response: Response<ureq::Body>, secrets: Option<&[String]>) -> S3Error {
    let status = response.status();
    let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    if let Some(region) = region.filter(|_| status.as_u16() == 301) {
        return S3Error::OtherRegion { region: printable(region) };
    }

    let body = response.body_mut().with_config().limit(MAX_BYTES).read_to_vec().unwrap_or_default();
    secrets.map_or_else(|| Refusal::read(&body), |secrets| Refusal::read_with_text(&body, secrets)).into_error(status)
}

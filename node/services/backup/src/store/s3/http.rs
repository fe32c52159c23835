//! Sends requests, with timeouts and retries.

use std::io::Read;
use std::time::{Duration, Instant};

use rusty_s3::Method;
use ureq::http::{Request, Response};
use url::Url;
use warren_net::{TlsConnector, TlsError, TlsOptions};

use super::{Pairs, S3Error, S3Settings, xml};

/// A request fails after this time without progress, and is not retried once it is this old.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between the attempts double, and add up to between 6 and 13 seconds.
const ATTEMPTS: u32 = 8;
const FIRST_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 100 });
/// Enough for a restore, which reads four pages of each of four queues at a time.
const IDLE_CONNECTIONS: usize = 16;
/// Above the size of any page.
pub const MAX_BODY_BYTES: u64 = 1 << 30;
const MAX_ERROR_BYTES: u64 = 64 << 10;
const MAX_ERROR_CHARS: usize = 300;

pub struct Http(ureq::Agent);

impl Http {
    pub fn new(settings: &S3Settings) -> Result<Self, S3Error> {
        let tls = settings.needs_tls().then(|| connector(settings)).transpose();
        let tls = tls.map_err(|error| S3Error::Tls(error.into()))?;

        let config = ureq::Agent::config_builder()
            .timeout_resolve(Some(CONNECT_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT))
            .max_idle_connections(IDLE_CONNECTIONS)
            .max_idle_connections_per_host(IDLE_CONNECTIONS)
            .http_status_as_error(false)
            // Use no redirects and no proxy, so that messages and tokens go only to the named host.
            .max_redirects(0)
            .proxy(None)
            .user_agent("warren");
        Ok(Http(warren_net::http_agent(config, tls)))
    }

    /// Makes one attempt, and returns the body of a successful reply.
    pub fn send(
        &self,
        method: Method,
        url: &Url,
        headers: Pairs<'_>,
        body: &[u8],
        max_bytes: u64,
    ) -> Result<Vec<u8>, S3Error> {
        let failed = |cause: ureq::Error| match cause {
            // This error quotes the signed URL.
            ureq::Error::BadUri(_) => S3Error::InvalidEndpoint,
            cause => S3Error::Connection { server: url.origin().ascii_serialization(), cause: cause.into() },
        };

        let request = Request::builder().method(method.to_str()).uri(url.as_str());
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let sent = match method {
            Method::Put | Method::Post => request.body(body).map(|request| self.0.run(request)),
            _ => request.body(()).map(|request| self.0.run(request)),
        };
        let mut response = sent.map_err(|_| S3Error::InvalidEndpoint)?.map_err(failed)?;
        if !response.status().is_success() {
            return Err(refusal(response));
        }

        let announced = response.body().content_length().unwrap_or(0);
        if announced > max_bytes {
            return Err(S3Error::TooLarge(max_bytes));
        }
        let mut content = Vec::with_capacity(announced as usize);
        let mut reader = response.body_mut().as_reader().take(max_bytes + 1);
        reader.read_to_end(&mut content).map_err(|error| failed(error.into()))?;
        if content.len() as u64 > max_bytes { Err(S3Error::TooLarge(max_bytes)) } else { Ok(content) }
    }
}

fn connector(settings: &S3Settings) -> Result<TlsConnector, TlsError> {
    let mut options = TlsOptions::default();
    if let Some(path) = &settings.cacertfile {
        let _ = options.set("cacertfile", path)?;
    }
    TlsConnector::new(&options)
}

fn refusal(mut response: Response<ureq::Body>) -> S3Error {
    let printable = |text: &str| text.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect::<String>();
    let status = response.status();
    let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    if let Some(region) = region.filter(|_| status.as_u16() == 301) {
        return S3Error::OtherRegion { region: printable(region) };
    }

    // Take only these two fields. Others, and the pages of proxies, may quote the signed request.
    let body = response.body_mut().with_config().limit(MAX_ERROR_BYTES).read_to_vec().unwrap_or_default();
    let [code, message] = xml::fields(&body, ["Code", "Message"]);
    S3Error::Refused {
        status: status.as_u16(),
        code: printable(code.as_deref().or(status.canonical_reason()).unwrap_or_default()),
        message: printable(message.as_deref().unwrap_or("it gave no reason")),
    }
}

/// Repeats an idempotent request after transient errors, with exponential backoff and jitter.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T, S3Error>) -> Result<T, S3Error> {
    let started = Instant::now();
    let mut pause = FIRST_PAUSE;
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(error) if error.is_transient() && started.elapsed() < STALL_TIMEOUT => {}
            outcome => return outcome,
        }
        std::thread::sleep(pause.mul_f64(0.5 + warren_env::random::rng().f64() / 2.0));
        pause *= 2;
    }
    attempt()
}

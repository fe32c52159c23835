//! The backends' HTTP client. It follows no redirect, and takes no proxy from the environment: credentials go to the
//! configured host only.

use std::time::Duration;

use ureq::Proxy;
use ureq::http::header::LOCATION;
use ureq::http::{Response, StatusCode};
use url::{Position, Url};
use warren_net::{TlsConnector, TlsOptions};

use crate::{AuthError, SettingError};

/// Half of the default handshake timeout, so that the next backend in the chain still has time.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of a response. Key sets with certificate chains reach some tens of kilobytes.
const MAX_RESPONSE: u64 = 1 << 20;
const IDLE_CONNECTIONS: usize = 16;
const FORM: &str = "application/x-www-form-urlencoded";

/// A server's answer to a question about access.
pub enum Reply {
    /// The body of a successful response.
    Body(String),
    /// The status 401 or 403, which refuses whatever the body says.
    Refused(StatusCode),
}

pub struct Fetcher(ureq::Agent);

impl Fetcher {
    pub fn new(tls: Option<&TlsOptions>, connect: Duration, request: Duration) -> Result<Self, SettingError> {
        Self::with_pool(tls, None, connect, request, IDLE_CONNECTIONS)
    }

    /// For an identity provider, which may be behind a forward proxy.
    pub fn through(proxy: Option<&Proxy>, tls: Option<&TlsOptions>) -> Result<Self, SettingError> {
        Self::with_pool(tls, proxy, TIMEOUT, TIMEOUT, IDLE_CONNECTIONS)
    }

    /// For [`post_once`](Self::post_once), which would fail on a connection that the server has just closed.
    pub fn unpooled(proxy: Option<&Proxy>, tls: Option<&TlsOptions>) -> Result<Self, SettingError> {
        Self::with_pool(tls, proxy, TIMEOUT, 2 * TIMEOUT, 0)
    }

    fn with_pool(
        tls: Option<&TlsOptions>,
        proxy: Option<&Proxy>,
        connect: Duration,
        request: Duration,
        idle: usize,
    ) -> Result<Self, SettingError> {
        let config = ureq::Agent::config_builder()
            .timeout_connect(Some(connect))
            .timeout_global(Some(request))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(proxy.cloned())
            .user_agent("warren")
            .max_idle_connections(idle)
            .max_idle_connections_per_host(idle);
        Ok(Fetcher(warren_net::http_agent(config, tls.map(TlsConnector::new).transpose()?)))
    }

    /// POSTs the form if there is one, else GETs. Blocks the thread.
    pub fn fetch(&self, url: &Url, form: Option<&str>) -> Result<String, AuthError> {
        read_success(url, self.send(url, form)?)
    }

    /// As [`fetch`](Self::fetch), for a server that can also decide with its status.
    pub fn fetch_decision(&self, url: &Url, form: Option<&str>) -> Result<Reply, AuthError> {
        let response = self.send(url, form)?;
        match response.status() {
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Ok(Reply::Refused(status)),
            _ => read_success(url, response).map(Reply::Body),
        }
    }

    fn send(&self, url: &Url, form: Option<&str>) -> Result<Response<ureq::Body>, AuthError> {
        self.check_tunnel(url)?;
        let send = || match form {
            Some(form) => self.0.post(url.as_str()).content_type(FORM).send(form),
            None => self.0.get(url.as_str()).call(),
        };
        let response = match send() {
            // Retry once, because the server may just have closed a pooled connection.
            Err(ureq::Error::Io(_)) => send(),
            response => response,
        };
        response.map_err(|error| self.failed(url, error))
    }

    /// POSTs a form that must not be repeated, and returns the reply whatever its status. Blocks the thread.
    pub fn post_once(
        &self,
        url: &Url,
        headers: &[(&str, String)],
        form: &str,
    ) -> Result<(StatusCode, String), AuthError> {
        self.check_tunnel(url)?;
        let request = self.0.post(url.as_str()).content_type(FORM);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let response = request.send(form).map_err(|error| self.failed(url, error))?;
        Ok((response.status(), read(url, response.into_body())?))
    }

    /// Plain HTTP is trusted only because it stays on loopback, which it would leave on its way to a proxy.
    fn check_tunnel(&self, url: &Url) -> Result<(), AuthError> {
        if self.0.config().proxy().is_some() && url.scheme() != "https" {
            return Err(unavailable(url, "only https URLs are requested through a proxy"));
        }
        Ok(())
    }

    fn failed(&self, url: &Url, error: ureq::Error) -> AuthError {
        match self.0.config().proxy() {
            Some(proxy) => unavailable(url, format!("through the proxy {}:{}: {error}", proxy.host(), proxy.port())),
            None => unavailable(url, error),
        }
    }
}

fn read_success(url: &Url, response: Response<ureq::Body>) -> Result<String, AuthError> {
    if !response.status().is_success() {
        return Err(unsuccessful(url, &response));
    }
    read(url, response.into_body())
}

fn read(url: &Url, mut body: ureq::Body) -> Result<String, AuthError> {
    body.with_config().limit(MAX_RESPONSE).read_to_string().map_err(|error| unavailable(url, error))
}

/// The error for a status other than success. For a redirect it names the new address, which the operator may configure.
fn unsuccessful<B>(url: &Url, response: &Response<B>) -> AuthError {
    let status = response.status();
    let location = response.headers().get(LOCATION).filter(|_| status.is_redirection());
    match location.and_then(|location| url.join(location.to_str().ok()?).ok()) {
        Some(new) => unavailable(url, format!("{status}: the redirect to {} is not followed", without_secrets(&new))),
        None => unavailable(url, status),
    }
}

pub fn unavailable(url: &Url, reason: impl ToString) -> AuthError {
    AuthError::Unavailable { url: without_secrets(url), reason: reason.to_string() }
}

fn without_secrets(url: &Url) -> String {
    // Hide a URL that may leak a password. An unescaped delimiter in a password makes its parts look like the host and
    // the path.
    let may_be_password =
        url[Position::BeforePath..].contains('@') && url[Position::BeforeUsername..Position::BeforePath].contains(':');
    if may_be_password {
        "a URL with '@' after its host".to_owned()
    } else {
        url.origin().ascii_serialization() + url.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_show_no_part_of_a_password() {
        let shown = |text| unavailable(&Url::parse(text).unwrap(), "down").to_string();
        assert_eq!(shown("https://u:zz@h/keys?zz"), "no usable answer from https://h/keys: down");
        for text in ["https://u:zz@zz/zz@h/keys", "https://u:zz@zz#zz@h", "https://u:1/zz@h"] {
            assert!(!shown(text).contains("zz"), "{text}");
        }
    }

    #[test]
    fn a_redirect_names_the_new_address_without_its_secrets() {
        let url = Url::parse("https://u:zz@old/keys").unwrap();
        for (location, shown) in [("https://new/jwks?zz", "https://new/jwks"), ("/v2/keys", "https://old/v2/keys")] {
            let response = Response::builder().status(302).header(LOCATION, location).body(()).unwrap();
            let error = unsuccessful(&url, &response).to_string();
            assert!(error.ends_with(&format!("302 Found: the redirect to {shown} is not followed")), "{error}");
        }
    }
}

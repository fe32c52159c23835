//! The `http` backend, which asks a server, and the `cache` backend in front of it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use url::{Url, form_urlencoded};
use warren_env::time::Instant;
use warren_net::{Applied, TlsOptions};

use crate::cache::{self, Cache, Caching, Key, NodeCache};
use crate::decision::Request;
use crate::fetch::{Fetcher, Reply, TIMEOUT, unavailable};
use crate::turns::{CONCURRENT_LOGINS, Turns};
use crate::{AuthError, Client, Decision, Inquiry, Question, SettingError, permission_name, tls, value};

/// Bytes of a reply: a word, and tags or a reason.
const MAX_RESPONSE_BYTES: usize = 4096;
/// The limit on concurrent permission checks. Each check occupies a thread. Checks and logins together take at most
/// half of the runtime's blocking pool, so that disk work always finds a thread.
const CONCURRENT_CHECKS: usize = 224;
/// Reasons that a login keeps. Each is needed only until its refusal has been sent.
const MAX_REASONS: usize = 8;

#[derive(Clone, Copy, Default)]
enum Method {
    Get,
    /// Servers and proxies log the address of each request, so by default no password is part of it.
    #[default]
    Post,
}

/// `auth_http.*`.
#[derive(Default)]
pub struct HttpSettings {
    method: Option<Method>,
    paths: BTreeMap<String, Url>,
    connection_timeout: Option<Duration>,
    request_timeout: Option<Duration>,
    tls: TlsOptions,
    discloses_reasons: bool,
    /// Shared by all entries of both chains, so that the limits hold for the node.
    lines: OnceLock<Lines>,
}

/// Logins have turns of their own, so that a burst of them does not hold up the checks of open connections.
#[derive(Clone)]
struct Lines {
    logins: Arc<Turns>,
    checks: Arc<Turns>,
}

impl HttpSettings {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match *key {
            ["http_method"] if text == "get" => self.method = Some(Method::Get),
            ["http_method"] if text == "post" => self.method = Some(Method::Post),
            ["http_method"] => return Err(SettingError::Expected("get or post")),
            [path @ ("user_path" | "vhost_path" | "resource_path" | "topic_path")] => {
                self.paths.insert(path.to_owned(), value::url(text)?);
            }
            ["connection_timeout"] => self.connection_timeout = Some(value::milliseconds(text)?),
            ["request_timeout"] => self.request_timeout = Some(value::milliseconds(text)?),
            ["authorization_failure_disclosure"] => self.discloses_reasons = value::boolean(text)?,
            ["ssl_options"] if text == "none" => self.tls = TlsOptions::default(),
            ["ssl_options", ..] => return tls::set_option(&mut self.tls, &key[1..], text),
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    pub fn require(&self, path: &str) -> Result<(), SettingError> {
        self.paths.get(path).map(drop).ok_or_else(|| SettingError::Missing(format!("auth_http.{path}")))
    }

    pub fn build(&self, caching: Option<Caching>) -> Result<HttpBackend, SettingError> {
        self.require("user_path")?;
        let tls = self.paths.values().any(|url| url.scheme() == "https").then_some(&self.tls);
        let timeout = self.request_timeout.unwrap_or(TIMEOUT);
        let turns = |count| Arc::new(Turns::new(count, timeout));
        let lines =
            self.lines.get_or_init(|| Lines { logins: turns(CONCURRENT_LOGINS), checks: turns(CONCURRENT_CHECKS) });
        Ok(HttpBackend {
            method: self.method.unwrap_or_default(),
            is_method_untried: self.method.is_none().into(),
            paths: self.paths.clone(),
            fetcher: Fetcher::new(tls, self.connection_timeout.unwrap_or(timeout), timeout)?,
            cache: NodeCache::new(caching),
            lines: lines.clone(),
            discloses_reasons: self.discloses_reasons,
        })
    }
}

pub struct HttpBackend {
    method: Method,
    /// Set until the first request, if the configuration names no method.
    is_method_untried: AtomicBool,
    paths: BTreeMap<String, Url>,
    fetcher: Fetcher,
    cache: NodeCache,
    lines: Lines,
    /// Whether a client is told the text after `deny` when it is refused a permission.
    discloses_reasons: bool,
}

impl HttpBackend {
    /// Returns the user's tags. Without a password, the user was authenticated in another way.
    pub async fn login(
        self: &Arc<Self>,
        name: &str,
        password: Option<&[u8]>,
        client: &Client,
    ) -> Result<Vec<String>, AuthError> {
        // Refuse an empty password here, because many servers cannot tell it from a login that needs no password.
        if password.is_some_and(<[u8]>::is_empty) {
            return Err(AuthError::Credentials);
        }
        let mut fields = vec![("username", name)];
        fields.extend(client.vhost.as_deref().map(|vhost| ("vhost", vhost)));
        fields.extend(client.client_id.as_deref().map(|id| ("client_id", id)));
        let backend = Arc::clone(self);
        let mut form = encode(&fields);
        if let Some(password) = password {
            form.extend(["&password="].into_iter().chain(form_urlencoded::byte_serialize(password)));
        }
        let reply = match self.cached("user_path", &form) {
            Some(reply) => reply,
            None => self.lines.logins.run(client.login_line(), move || backend.ask("user_path", &form)).await?,
        };
        if !starts_with_word(&reply, "allow") {
            return Err(AuthError::Denied(reply));
        }
        Ok(reply.split_whitespace().skip(1).map(str::to_lowercase).collect())
    }

    /// Forgets the replies that connections share.
    pub fn clear_cache(&self) {
        self.cache.clear();
    }

    fn cached(&self, path: &str, form: &str) -> Option<String> {
        self.cache.get(&cache::key(path, form))
    }

    /// Returns a reply that starts with `allow` or `deny`. The statuses 401 and 403 count as `deny`. Other failures are
    /// errors, and are never cached. Blocks the thread.
    fn ask(&self, path: &str, form: &str) -> Result<String, AuthError> {
        let unset = || AuthError::Unavailable { url: format!("auth_http.{path}"), reason: "it is not set".to_owned() };
        let url = self.paths.get(path).ok_or_else(unset)?;
        let reply = match self.method {
            Method::Post => self.fetcher.fetch_decision(url, Some(form)),
            Method::Get => self.fetcher.fetch_decision(&with_query(url, form), None),
        };
        let reply = reply.map(|reply| match reply {
            Reply::Body(body) => body,
            Reply::Refused(status) => {
                // A gateway in front of the server may have sent the status, which only the log can reveal.
                tracing::warn!(path, %status, "HTTP backend denied access by its status");
                format!("deny {status}")
            }
        });
        let allowed = reply.as_ref().is_ok_and(|reply| starts_with_word(reply, "allow"));
        // A server that reads only the query may answer with an error, or with a plain `deny`.
        if self.is_method_untried.swap(false, Ordering::Relaxed) && !allowed {
            tracing::warn!(
                "HTTP backend refused its first POST; if it takes only GET, set auth_http.http_method = get"
            );
        }

        let reply = reply?;
        if reply.len() > MAX_RESPONSE_BYTES || !(allowed || starts_with_word(&reply, "deny")) {
            return Err(unavailable(url, "the body is neither allow nor deny"));
        }
        self.cache.insert(cache::key(path, form), &reply, allowed);
        Ok(reply)
    }
}

/// Asks the HTTP backend on behalf of one login.
pub struct HttpSession {
    backend: Arc<HttpBackend>,
    user: String,
    tags: String,
    allowed: Mutex<Cache>,
    /// The texts of the latest refusals, oldest first, if they are disclosed.
    reasons: Mutex<VecDeque<(Key, String)>>,
}

impl HttpSession {
    pub(crate) fn new(backend: Arc<HttpBackend>, user: &str, tags: &[String]) -> Self {
        let allowed = Mutex::new(Cache::of_session());
        HttpSession { backend, user: user.to_owned(), tags: tags.join(" "), allowed, reasons: Mutex::default() }
    }

    /// Answers from the caches if possible, and otherwise returns the inquiry to send to the server.
    pub fn decide(self: &Arc<Self>, client: &Client, vhost: &str, question: Question<'_>) -> Decision {
        let (path, form) = self.request(client, vhost, question);
        let key = cache::key(path, &form);
        if self.allowed.lock().get(&key, Instant::now()).is_some() {
            return Decision::Known(true);
        }
        if let Some(reply) = self.backend.cache.get(&key) {
            return Decision::Known(self.accept(key, &reply));
        }

        let check = Check { session: Arc::clone(self), vhost: vhost.to_owned(), path, form, key };
        Decision::Open(Inquiry(Request::Http(Box::new(check))))
    }

    /// Returns whether `reply` grants the permission, and caches a grant.
    fn accept(&self, key: Key, reply: &str) -> bool {
        let allowed = starts_with_word(reply, "allow");
        if allowed {
            self.allowed.lock().insert(key, "", Instant::now());
        } else if self.backend.discloses_reasons {
            self.keep_reason(key, reply);
        }
        allowed
    }

    fn keep_reason(&self, key: Key, reply: &str) {
        let mut reasons = self.reasons.lock();
        reasons.retain(|(other, _)| *other != key);
        let Some((_, reason)) = reply.trim().split_once(char::is_whitespace) else { return };
        if reasons.len() == MAX_REASONS {
            reasons.pop_front();
        }
        // The text also goes into the log, where it must not begin a line of its own.
        reasons.push_back((key, reason.trim_start().replace(char::is_control, " ")));
    }

    /// Takes the reason for which the server has just refused this, if the client may be told.
    pub fn take_reason(&self, client: &Client, vhost: &str, question: Question<'_>) -> Option<String> {
        if !self.backend.discloses_reasons {
            return None;
        }
        let (path, form) = self.request(client, vhost, question);
        let key = cache::key(path, &form);
        let mut reasons = self.reasons.lock();
        let at = reasons.iter().position(|(other, _)| *other == key)?;
        reasons.remove(at).map(|(_, reason)| reason)
    }

    fn request(&self, client: &Client, vhost: &str, question: Question<'_>) -> (&'static str, String) {
        let user = self.user.as_str();
        let ip = client.ip.to_string();
        let mut fields = vec![("username", user), ("vhost", vhost), ("tags", self.tags.as_str())];
        let (path, client_id) = match question {
            Question::Vhost => {
                fields.push(("ip", &ip));
                ("vhost_path", "client_id")
            }
            Question::Resource(permission, resource) => {
                let permission = permission_name(permission);
                fields.extend([("resource", resource.kind()), ("name", resource.name()), ("permission", permission)]);
                ("resource_path", "client_id")
            }
            Question::Topic { permission, exchange, key } => {
                fields.extend([("resource", "topic"), ("name", exchange), ("permission", permission_name(permission))]);
                fields.extend([("routing_key", key), ("variable_map.username", user), ("variable_map.vhost", vhost)]);
                ("topic_path", "variable_map.client_id")
            }
        };
        fields.extend(client.client_id.as_deref().map(|id| (client_id, id)));
        (path, encode(&fields))
    }
}

/// A permission check that the server has to answer.
pub struct Check {
    session: Arc<HttpSession>,
    vhost: String,
    path: &'static str,
    form: String,
    pub key: Key,
}

impl Check {
    /// `None` if the server gave no usable answer.
    pub async fn ask(self) -> Option<bool> {
        let Check { session, vhost, path, form, key } = self;
        let backend = Arc::clone(&session.backend);
        // Check the cache again: another connection may have asked the same question while this one waited.
        let request = move || backend.cache.get(&key).map_or_else(|| backend.ask(path, &form), Ok);

        let reply = session.backend.lines.checks.run(&vhost, request).await;
        reply
            .inspect_err(|error| tracing::warn!(user = session.user, %error, "authorisation backend failed"))
            .ok()
            .map(|reply| session.accept(key, &reply))
    }
}

fn encode(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

fn with_query(url: &Url, form: &str) -> Url {
    let mut extended = url.clone();
    extended.set_query(Some(&url.query().map_or_else(|| form.to_owned(), |query| format!("{query}&{form}"))));
    extended
}

fn starts_with_word(reply: &str, word: &str) -> bool {
    reply.split_whitespace().next().is_some_and(|first| first.eq_ignore_ascii_case(word))
}

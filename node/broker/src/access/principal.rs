//! An authenticated user and the source of its rights.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use warren_auth::{Authority, Client, Decision, Inquiry, Login, Question, Token};
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::VhostView;
use warren_metastore::records::{Exchange, User};

use super::lag::{BackendLag, Wait};
use super::rechecks::{Rechecks, Standing};
use super::review::Silence;
use super::verdicts::Verdicts;
use super::{Permission, Resource};

/// One login. Rights belong to it and not to the name: two tokens of one user may grant different things, and neither
/// gets the permissions of an internal user with that name.
#[derive(warren_env::SendSync)]
pub struct Principal {
    /// The user's name.
    pub name: Arc<str>,
    /// The tags at the time of the login.
    pub tags: Vec<String>,
    pub(super) authority: Authority,
    pub(super) has_record: bool,
    pub(super) token: ArcSwapOption<Token>,
    refreshes: AtomicU64,
    client: Client,
    verdicts: Verdicts,
    pub(super) rechecks: Rechecks,
    /// `None` unless an HTTP or LDAP server decides the user's rights.
    pub(super) silence: Option<Arc<Silence>>,
    lag: Option<Arc<BackendLag>>,
    /// Set once the user reads a queue whose access depends on that queue's bindings, or on the user's tags.
    watches_bindings: AtomicBool,
    /// Whether its rights outlast its token.
    ignores_expiry: bool,
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Principal {
    pub(super) fn new(login: Login, client: Client) -> Arc<Self> {
        let is_remote = matches!(login.authority, Authority::Http(_) | Authority::Ldap(_));
        Arc::new(Principal {
            name: login.name.into(),
            tags: login.tags,
            lag: is_remote.then(Arc::default),
            silence: is_remote.then(Arc::default),
            authority: login.authority,
            has_record: login.has_record,
            token: ArcSwapOption::new(login.token.map(Arc::new)),
            refreshes: AtomicU64::new(0),
            client,
            verdicts: Verdicts::default(),
            rechecks: Rechecks::default(),
            watches_bindings: AtomicBool::new(false),
            ignores_expiry: false,
        })
    }

    /// The same login with the rights that it had before its token expired. It is for an MQTT will, which the client
    /// sent while the token was valid.
    pub fn without_expiry(&self) -> Arc<Self> {
        Arc::new(Principal {
            name: Arc::clone(&self.name),
            tags: self.tags.clone(),
            lag: self.lag.clone(),
            silence: self.silence.clone(),
            authority: self.authority.clone(),
            has_record: self.has_record,
            token: ArcSwapOption::new(self.token.load_full()),
            refreshes: AtomicU64::new(0),
            client: self.client.clone(),
            verdicts: Verdicts::default(),
            rechecks: Rechecks::default(),
            watches_bindings: AtomicBool::new(false),
            ignores_expiry: true,
        })
    }

    /// A user of the internal database whom the caller has authenticated.
    pub fn internal(user: &User) -> Arc<Self> {
        Principal::internal_at(user, Client::local())
    }

    /// The same on behalf of an MQTT client, whose identifier topic permissions may refer to.
    pub fn internal_mqtt(user: &User, client_id: &str) -> Arc<Self> {
        Principal::internal_at(user, Client { client_id: Some(client_id.to_owned()), ..Client::local() })
    }

    fn internal_at(user: &User, client: Client) -> Arc<Self> {
        let name = user.name.to_string();
        let tags = user.tags.clone();
        let authority = Authority::Internal;
        Principal::new(Login { name, tags, token: None, authority, has_record: true }, client)
    }

    /// The node itself, which may do everything. The name is for logs and listings.
    pub fn system(name: &str) -> Arc<Self> {
        let tags = vec!["administrator".into(), "impersonator".into()];
        let authority = Authority::Unrestricted;
        Principal::new(Login { name: name.into(), tags, token: None, authority, has_record: false }, Client::local())
    }

    /// Whether the user had this tag at the login.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// Whether its rights are those of the internal user with its name, without expiry.
    pub fn is_internal(&self) -> bool {
        matches!(self.authority, Authority::Internal) && self.token.load().is_none()
    }

    /// Whether its rights can end. Those of the node itself cannot.
    pub fn is_revocable(&self) -> bool {
        !matches!(self.authority, Authority::Unrestricted)
    }

    /// Whether it logged in with a token.
    pub fn has_token(&self) -> bool {
        self.token.load().is_some()
    }

    /// Time until its token expires; zero once it has.
    pub fn time_left(&self) -> Option<Duration> {
        self.token.load().as_ref()?.time_left()
    }

    /// Whether a server decides on its rights, which can then change without this node hearing of it.
    #[inline]
    pub(crate) fn has_remote_authority(&self) -> bool {
        matches!(self.authority, Authority::Http(_) | Authority::Ldap(_))
    }

    /// This login's waits for its backend. `None` if the node decides its rights itself.
    pub fn backend_lag(&self) -> Option<Arc<BackendLag>> {
        self.lag.clone()
    }

    /// Records a wait for the backend until the result is dropped.
    pub(crate) fn begin_wait(&self) -> Option<Wait<'_>> {
        self.lag.as_deref().map(BackendLag::begin_wait)
    }

    /// Whether the action is allowed. Waits for the backend if the decision is open.
    pub(super) async fn resolve(&self, decision: Decision) -> bool {
        let _wait = if matches!(decision, Decision::Open(_)) { self.begin_wait() } else { None };
        decision.resolve().await
    }

    /// As [`resolve`](Self::resolve), but `None` if the backend gave no answer.
    pub(super) async fn answer(&self, decision: Decision) -> Option<bool> {
        match decision {
            Decision::Known(allowed) => Some(allowed),
            Decision::Open(inquiry) => {
                let _wait = self.begin_wait();
                inquiry.answer().await
            }
        }
    }

    /// Makes its [`Watch`](super::Watch) report every change of the metadata, and not only those of its permissions.
    pub(super) fn watch_bindings(&self) {
        self.watches_bindings.store(true, Ordering::Relaxed);
    }

    pub(super) fn watches_bindings(&self) -> bool {
        self.watches_bindings.load(Ordering::Relaxed)
    }

    /// A counter that grows when the token is replaced, when a review begins, and when a server refuses a right that is
    /// in use or grants one that was withdrawn.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.refreshes.load(Ordering::Acquire)
    }

    pub(super) fn replace_token(&self, token: Token) {
        self.token.store(Some(Arc::new(token)));
        self.rechecks.forget_answers();
        self.refreshes.fetch_add(1, Ordering::Release);
    }

    /// Has the holders of its rights check them again with the server.
    pub(super) fn begin_review(&self) {
        if let (Some(first_asked_at), Some(silence)) = (self.rechecks.begin_review(), &self.silence) {
            silence.note_unanswered(first_asked_at);
        }
        self.refreshes.fetch_add(1, Ordering::Release);
    }

    /// Whether the HTTP or LDAP server has left a question unanswered for so long that the user's rights have ended.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.silence.as_ref().is_some_and(|silence| silence.has_lasted_too_long())
    }

    /// Whether a right may be used now. Its holder cannot wait, so the server is asked in the background, and the right
    /// keeps its `standing` meanwhile. An answer that changes it raises the [revision](Self::revision), which makes the
    /// holder call again.
    pub(super) fn recheck(self: &Arc<Self>, decision: Decision, standing: Standing) -> bool {
        match decision {
            Decision::Known(allowed) => allowed,
            Decision::Open(inquiry) => self.rechecks.allows(inquiry.id(), standing, || {
                tokio::spawn(Arc::clone(self).renew(inquiry));
            }),
        }
    }

    async fn renew(self: Arc<Self>, inquiry: Inquiry) {
        let id = inquiry.id();
        let answer = inquiry.renew().await;
        if self.rechecks.conclude(id, answer) {
            self.refreshes.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether its authority gives the user this tag now.
    pub(crate) fn has_current_tag(&self, metadata: &Metadata, tag: &str) -> bool {
        match self.authority {
            Authority::Internal => metadata.user(&self.name).is_some_and(|user| user.has_tag(tag)),
            Authority::Scopes => self.token.load().iter().flat_map(|token| token.tags()).any(|own| own == tag),
            Authority::Http(_) | Authority::Ldap(_) | Authority::Unrestricted => self.has_tag(tag),
        }
    }

    pub(crate) fn may_enter(&self, metadata: &Metadata, vhost: &str) -> Decision {
        self.decide(vhost, Question::Vhost, || metadata.projections().peek().permission(vhost, &self.name).is_some())
    }

    pub(crate) fn may_use(
        &self,
        metadata: &Metadata,
        vhost: &str,
        permission: Permission,
        on: Resource<'_>,
    ) -> Decision {
        self.decide(vhost, Question::Resource(permission, on), || {
            let view = metadata.projections().peek();
            let Some(granted) = view.permission(vhost, &self.name) else { return false };
            granted.allows_with(permission, on.name(), |name| {
                self.verdicts.matches(granted.record(), permission, name, || granted.pattern(permission))
            })
        })
    }

    /// Whether the user may use a routing key or a binding key on a topic exchange.
    pub(crate) fn may_use_topic(
        &self,
        vhost: &VhostView,
        exchange: &Exchange,
        permission: Permission,
        topic: &[u8],
    ) -> Decision {
        let internal = || self.has_topic(vhost, &exchange.name, permission, topic);
        let key = String::from_utf8_lossy(topic);
        self.decide(&exchange.vhost, Question::Topic { permission, exchange: &exchange.name, key: &key }, internal)
    }

    /// Why the HTTP backend has just refused this, if the client may be told.
    pub(super) fn take_refusal_reason(&self, vhost: &str, question: Question<'_>) -> Option<String> {
        let Authority::Http(session) = &self.authority else { return None };
        session.take_reason(&self.client, vhost, question)
    }

    /// Asks the authority, without waiting. `internal` gives the metadata's decision.
    fn decide(&self, vhost: &str, question: Question<'_>, internal: impl FnOnce() -> bool) -> Decision {
        if self.time_left() == Some(Duration::ZERO) && !self.ignores_expiry {
            return Decision::Known(false);
        }
        match &self.authority {
            Authority::Internal => Decision::Known(internal()),
            Authority::Scopes => {
                Decision::Known(self.token.load().as_ref().is_some_and(|token| token.allows(vhost, question)))
            }
            Authority::Http(session) => session.decide(&self.client, vhost, question),
            Authority::Ldap(session) => session.decide(&self.client, vhost, question),
            Authority::Unrestricted => Decision::Known(true),
        }
    }

    /// The metadata's decision about a topic. Without a topic permission on the exchange, all topics are allowed.
    fn has_topic(&self, vhost: &VhostView, exchange: &str, permission: Permission, topic: &[u8]) -> bool {
        let Some(shared) = vhost.topic_permission(&self.name, exchange) else { return true };
        let compile = || match &self.client.client_id {
            Some(client_id) => shared.with_client_id(client_id).pattern(permission),
            None => shared.pattern(permission),
        };
        self.verdicts.matches(shared.record(), permission, &String::from_utf8_lossy(topic), compile)
    }
}

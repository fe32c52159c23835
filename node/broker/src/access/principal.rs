//! An authenticated user and the source of its rights.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use warren_auth::{Authority, Client, Login, Question, Token};
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::VhostView;
use warren_metastore::records::User;

use super::verdicts::Verdicts;
use super::{Permission, Resource};

/// One login. Rights belong to it and not to the name: two tokens of one user may grant different things, and neither
/// gets the permissions of an internal user with that name.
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
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Principal {
    pub(super) fn new(login: Login, client: Client) -> Arc<Self> {
        Arc::new(Principal {
            name: login.name.into(),
            tags: login.tags,
            authority: login.authority,
            has_record: login.has_record,
            token: ArcSwapOption::new(login.token.map(Arc::new)),
            refreshes: AtomicU64::new(0),
            client,
            verdicts: Verdicts::default(),
        })
    }

    /// A user of the internal database whom the caller has authenticated.
    pub fn internal(user: &User) -> Arc<Self> {
        let name = user.name.to_string();
        let tags = user.tags.clone();
        let authority = Authority::Internal;
        Principal::new(Login { name, tags, token: None, authority, has_record: true }, Client::local())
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
    pub(crate) fn has_remote_authority(&self) -> bool {
        matches!(self.authority, Authority::Http(_) | Authority::Ldap(_))
    }

    /// Grows whenever the token is replaced.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.refreshes.load(Ordering::Acquire)
    }

    pub(super) fn replace_token(&self, token: Token) {
        self.token.store(Some(Arc::new(token)));
        self.refreshes.fetch_add(1, Ordering::Release);
    }

    /// Whether its authority gives the user this tag now.
    pub(crate) fn has_current_tag(&self, metadata: &Metadata, tag: &str) -> bool {
        match self.authority {
            Authority::Internal => metadata.user(&self.name).is_some_and(|user| user.has_tag(tag)),
            Authority::Scopes => self.token.load().iter().flat_map(|token| token.tags()).any(|own| own == tag),
            Authority::Http(_) | Authority::Ldap(_) | Authority::Unrestricted => self.has_tag(tag),
        }
    }

    pub(crate) fn may_enter(&self, metadata: &Metadata, vhost: &str) -> bool {
        self.decide(vhost, Question::Vhost, || metadata.projections().peek().permission(vhost, &self.name).is_some())
    }

    pub(super) fn may_use(&self, metadata: &Metadata, vhost: &str, permission: Permission, on: Resource<'_>) -> bool {
        self.decide(vhost, Question::Resource(permission, on), || {
            let view = metadata.projections().peek();
            let Some(granted) = view.permission(vhost, &self.name) else { return false };
            granted.allows_with(permission, on.name(), |name| {
                self.verdicts.matches(granted.record(), permission, name, || granted.pattern(permission))
            })
        })
    }

    /// Asks the authority. `internal` gives the metadata's decision.
    pub(super) fn decide(&self, vhost: &str, question: Question<'_>, internal: impl FnOnce() -> bool) -> bool {
        self.time_left() != Some(Duration::ZERO)
            && match &self.authority {
                Authority::Internal => internal(),
                Authority::Scopes => self.token.load().as_ref().is_some_and(|token| token.allows(vhost, question)),
                Authority::Http(session) => session.allows(&self.client, vhost, question),
                Authority::Ldap(session) => session.allows(&self.client, vhost, question),
                Authority::Unrestricted => true,
            }
    }

    /// The metadata's decision about a topic. Without a topic permission on the exchange, all topics are allowed.
    pub(super) fn has_topic(&self, vhost: &VhostView, exchange: &str, permission: Permission, topic: &[u8]) -> bool {
        let Some(shared) = vhost.topic_permission(&self.name, exchange) else { return true };
        let compile = || match &self.client.client_id {
            Some(client_id) => shared.with_client_id(client_id).pattern(permission),
            None => shared.pattern(permission),
        };
        self.verdicts.matches(shared.record(), permission, &String::from_utf8_lossy(topic), compile)
    }
}

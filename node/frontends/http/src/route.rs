//! A row of the route table, and matching a path against it.

use futures_util::future::BoxFuture;
use warren_broker::access::Principal;

use crate::{Call, Result};

/// The operation of a route whose row names none. Its entries have the route among their details.
pub const UNNAMED: &str = "request";

/// The user tag that a route requires. Administrators have every role, and each tag includes `Management`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// No credentials are read.
    Anyone,
    /// The virtual hosts that the user has permissions in, and the user's own connections.
    Management,
    /// Policies and parameters of those virtual hosts.
    Policymaker,
    /// Reading nodes, and all virtual hosts and connections.
    Monitoring,
    /// Everything.
    Administrator,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Anyone => "anyone",
            Role::Management => "management",
            Role::Policymaker => "policymaker",
            Role::Monitoring => "monitoring",
            Role::Administrator => "administrator",
        }
    }

    pub(crate) fn admits(self, user: &Principal) -> bool {
        let tagged = |role: Role| user.has_tag(role.name());
        match self {
            Role::Anyone => true,
            Role::Management => {
                [self, Role::Policymaker, Role::Monitoring, Role::Administrator].into_iter().any(tagged)
            }
            Role::Policymaker | Role::Monitoring | Role::Administrator => tagged(self) || tagged(Role::Administrator),
        }
    }
}

/// How a route's requests appear in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audit {
    /// As `operation.NAME`, with the parameters and the documented fields. The name is that of the command that does
    /// the same, if there is one.
    Operation(&'static str),
    /// The same, but programs repeat it, so all but the first of a series are routine.
    Repeated(&'static str),
    /// As an operation, and also if it is turned down, since it may have done some of its steps by then. The body is
    /// left out, because a malformed one may have a secret in any field.
    Stepwise(&'static str),
    /// What it does has entries of its own, such as `user.created`.
    OwnEntries,
    /// Not at all: it only reads.
    ReadOnly,
    /// Not at all: it is a client's traffic, which no protocol records.
    Traffic,
}

/// One method on one path.
pub struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) segments: Vec<&'static str>,
    pub(crate) role: Role,
    pub(crate) audit: Audit,
    pub(crate) needs_vhost: bool,
    pub(crate) summary: &'static str,
    pub(crate) body: &'static [&'static str],
    pub(crate) query: Vec<&'static str>,
    pub(crate) handler: Box<dyn Fn(Call) -> BoxFuture<'static, Result> + Send + Sync>,
}

impl Route {
    /// A route such as `GET /queues/{vhost}`, below `/api`. The handler runs only for a user with `role`, and only if
    /// `{vhost}` exists and the user has access to it. It runs to its end even if the client leaves.
    pub fn new<F>(
        pattern: &'static str,
        role: Role,
        summary: &'static str,
        handler: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result> + Send + 'static,
    {
        Self::boxed(pattern, role, summary, Box::new(move |call| Box::pin(handler(call))))
    }

    fn boxed(
        pattern: &'static str,
        role: Role,
        summary: &'static str,
        handler: Box<dyn Fn(Call) -> BoxFuture<'static, Result> + Send + Sync>,
    ) -> Self {
        let (method, path) = pattern.split_once(' ').unwrap_or(("GET", pattern));
        let segments = path.split('/').skip(1).collect();
        let audit = match (method, role) {
            ("GET", _) => Audit::ReadOnly,
            (_, Role::Anyone) => Audit::Traffic,
            _ => Audit::Operation(UNNAMED),
        };
        Route { method, path, segments, role, audit, needs_vhost: true, summary, body: &[], query: Vec::new(), handler }
    }

    /// Says how it is audited. Without this, each request of a user is recorded, unless its method is `GET`.
    pub fn audit(self, audit: Audit) -> Self {
        Route { audit, ..self }
    }

    /// Short for [`Audit::Operation`].
    pub fn recorded_as(self, operation: &'static str) -> Self {
        self.audit(Audit::Operation(operation))
    }

    /// Short for [`Audit::OwnEntries`].
    pub fn own_entries(self) -> Self {
        self.audit(Audit::OwnEntries)
    }

    /// Replies with an empty list instead of 404 if `{vhost}` does not exist.
    pub fn empty_without_vhost(self) -> Self {
        Route { needs_vhost: false, ..self }
    }

    /// Documents the body's fields, each as `name:type` with a JSON Schema type, `any` or `a|b`; `?` ends an optional
    /// one.
    pub fn body(self, body: &'static [&'static str]) -> Self {
        Route { body, ..self }
    }

    /// Documents query parameters, in the same form.
    pub fn query(mut self, parameters: &[&'static str]) -> Self {
        self.query.extend(parameters);
        self
    }

    /// Documents the parameters of [`Call::list`].
    pub fn paged(self) -> Self {
        self.query(crate::listing::PARAMETERS)
    }

    pub(crate) fn is_paged(&self) -> bool {
        crate::listing::PARAMETERS.iter().all(|parameter| self.query.contains(parameter))
    }

    pub(crate) fn matches(&self, segments: &[&str]) -> bool {
        self.segments.len() == segments.len()
            && self.segments.iter().zip(segments).all(|(own, given)| own == given || parameter(own).is_some())
    }

    /// Of two routes that match, the one with the earlier literal segment wins.
    pub(crate) fn specificity(&self) -> Vec<bool> {
        self.segments.iter().map(|segment| parameter(segment).is_none()).collect()
    }
}

/// The name in a segment of the form `{name}`.
pub fn parameter(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

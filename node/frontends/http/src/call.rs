//! An authorised request, as its handler sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use warren_broker::Broker;
use warren_broker::access::Principal;
use warren_broker::operations::Context;
use warren_management::stats::{self, Query, Row};
use warren_management::{Actor, Process};

use crate::api::Api;
use crate::body::{MAX_NAME, choice};
use crate::listing::Listing;
use crate::route::parameter;
use crate::{ApiError, Json, Peer, Result, Role, Route, ok};

/// Path parameters that are not names of objects, and so may be longer.
const LONG_PARAMETERS: [&str; 5] = ["props", "id", "pattern", "password", "client"];
/// Path parameters that may name the default exchange.
const EXCHANGE_PARAMETERS: [&str; 2] = ["exchange", "source"];

/// A request whose user has the route's role.
pub struct Call {
    /// This node's broker.
    pub broker: Arc<Broker>,
    /// This node's process.
    pub process: Arc<dyn Process>,
    /// The caller.
    pub user: Arc<Principal>,
    pub(crate) api: Arc<Api>,
    pub(crate) head: Parts,
    pub(crate) body: Bytes,
    pub(crate) peer: Peer,
    pub(crate) missing_nodes: Arc<Mutex<BTreeSet<String>>>,
    role: Role,
    params: Vec<(&'static str, String)>,
    query: Vec<(String, String)>,
}

impl Call {
    pub(crate) fn new(
        api: &Arc<Api>,
        route: &Route,
        segments: &[&str],
        head: Parts,
        peer: Peer,
        user: Arc<Principal>,
    ) -> Result<Self> {
        let named = route.segments.iter().zip(segments).filter_map(|(own, given)| Some((parameter(own)?, given)));
        Ok(Call {
            params: named.map(|(name, given)| Ok((name, decode(route, name, given)?))).collect::<Result<_>>()?,
            query: url::form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).into_owned().collect(),
            broker: Arc::clone(&api.broker),
            process: Arc::clone(&api.process),
            api: Arc::clone(api),
            role: route.role,
            body: Bytes::new(),
            missing_nodes: Arc::default(),
            user,
            head,
            peer,
        })
    }

    pub(crate) async fn check_vhost(&self) -> Result<()> {
        let Some(vhost) = self.optional_param("vhost") else { return Ok(()) };
        let metadata = self.broker.metadata();
        metadata.find(|| metadata.vhost(vhost)).await.ok_or_else(|| match self.head.method.as_str() {
            "PUT" | "POST" => ApiError::new(StatusCode::NOT_FOUND, "not_found", "vhost_not_found"),
            _ => ApiError::not_found(),
        })?;
        if self.sees_vhost(vhost).await {
            Ok(())
        } else {
            Err(ApiError::refused("User not authorised to access virtual host"))
        }
    }

    /// Fails while an alarm or the quota blocks the publishers of `{vhost}`.
    pub(crate) fn check_not_blocked(&self) -> Result<()> {
        let vhost = self.param("vhost");
        let reason = match self.broker.blockers(vhost) {
            blockers if blockers.is_empty() => return Ok(()),
            blockers if blockers.alarms.is_empty() => warren_broker::quota::reason(vhost),
            _ => "a resource alarm blocks publishers".to_owned(),
        };
        Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", reason))
    }

    /// A decoded path parameter; empty if the route has none of that name.
    pub fn param(&self, name: &str) -> &str {
        self.optional_param(name).unwrap_or_default()
    }

    /// A path parameter that only some of the handler's routes have.
    pub fn optional_param(&self, name: &str) -> Option<&str> {
        self.params.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// Whether `value` is what the path asks for, or the path lacks that parameter.
    pub fn selects(&self, name: &str, value: &str) -> bool {
        self.optional_param(name).is_none_or(|wanted| wanted == value)
    }

    /// A query parameter.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// All values of a query parameter that may be repeated.
    pub(crate) fn query_all(&self, name: &str) -> Vec<&str> {
        self.query.iter().filter(|(known, _)| known == name).map(|(_, value)| value.as_str()).collect()
    }

    /// A boolean query parameter. A misspelt `if-empty` must not delete a queue, so other values are errors.
    pub fn flag(&self, name: &str) -> Result<bool> {
        let given = self.query(name).unwrap_or("false").to_ascii_lowercase();
        if given.is_empty() { Ok(true) } else { choice(name, &given, &[("true", true), ("false", false)]) }
    }

    /// Refuses other query parameters than these, for a route on which a misspelt `dry_run` would do harm.
    pub(crate) fn allow_only(&self, known: &[&str]) -> Result<()> {
        match self.query.iter().find(|(name, _)| !name.is_empty() && !known.contains(&name.as_str())) {
            Some((name, _)) => Err(ApiError::bad_request(format!("unknown query parameter '{name}'"))),
            None => Ok(()),
        }
    }

    /// Refuses a change whose `dry_run` is misspelt, or unknown to its route. The change would be made otherwise.
    pub(crate) fn refuse_unknown_dry_run(&self, route: &crate::Route) -> Result<()> {
        let is_known = |name: &str| route.query.iter().any(|known| known.split(':').next() == Some(name));
        let is_dry_run = |name: &str| name.replace(['-', '_'], "").eq_ignore_ascii_case("dryrun");
        match self.query.iter().find(|(name, _)| route.method != "GET" && is_dry_run(name) && !is_known(name)) {
            Some((name, _)) => Err(ApiError::bad_request(format!("unknown query parameter '{name}'"))),
            None => Ok(()),
        }
    }

    /// A request header.
    pub fn header(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.head.headers.get(name)?.as_bytes()).ok()
    }

    /// The body as a JSON object, whatever its content type.
    pub fn json(&self) -> Result<Json> {
        Json::parse(&self.body)
    }

    /// The same, for the routes on which RabbitMQ insists on the content type.
    pub(crate) fn strict_json(&self) -> Result<Json> {
        if self.header("content-type").is_some_and(|kind| kind.starts_with("application/json")) {
            return self.json();
        }
        Err(ApiError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported_media_type",
            "content-type must be application/json",
        ))
    }

    /// The user, for administrative operations.
    pub fn actor(&self) -> Actor {
        Actor::User(Arc::clone(&self.user))
    }

    /// The user in `{vhost}`, for operations that check permissions. It owns no exclusive queue.
    pub fn context(&self) -> Context {
        Context { user: Arc::clone(&self.user), vhost: self.param("vhost").into(), connection: Context::NO_CONNECTION }
    }

    /// Whether the user has a role.
    pub fn has(&self, role: Role) -> bool {
        role.admits(&self.user)
    }

    /// Whether the user may use this route in a virtual host.
    pub async fn sees_vhost(&self, vhost: &str) -> bool {
        let monitors = self.head.method.is_safe() && self.role != Role::Policymaker && self.has(Role::Monitoring);
        monitors
            || self.has(Role::Administrator)
            || self.broker.access().check_vhost_access(&self.user, vhost).await.is_ok()
    }

    /// Whether the user may see the connections of `name`.
    pub fn sees_user(&self, name: &str) -> bool {
        *self.user.name == *name || self.has(Role::Monitoring)
    }

    /// `{vhost}`, or without it all virtual hosts that the user sees, sorted.
    pub async fn vhosts(&self) -> Vec<Arc<str>> {
        if let Some(vhost) = self.optional_param("vhost") {
            return vec![vhost.into()];
        }
        let view = self.broker.metadata().projections().load();
        let mut names: Vec<_> = view.vhosts().map(|vhost| vhost.name.clone()).collect();
        names.sort();
        self.visible(names).await
    }

    /// The virtual hosts among `names` that the user [sees](Self::sees_vhost).
    pub(crate) async fn visible<T: AsRef<str>>(&self, names: Vec<T>) -> Vec<T> {
        let mut visible = Vec::new();
        for name in names {
            if self.sees_vhost(name.as_ref()).await {
                visible.push(name);
            }
        }
        visible
    }

    /// Collects items from each of [`vhosts`](Self::vhosts), skipping one that is deleted meanwhile.
    pub(crate) async fn in_vhosts(&self, items: &(dyn Fn(&str) -> Result<Vec<Value>> + Sync)) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        for vhost in self.vhosts().await {
            match items(&vhost) {
                Err(error) if error.status == StatusCode::NOT_FOUND => {}
                found => all.extend(found?),
            }
        }
        Ok(all)
    }

    /// Marks the response as lacking the share of these nodes.
    pub fn mark_missing(&self, nodes: Vec<String>) {
        self.missing_nodes.lock().extend(nodes);
    }

    pub(crate) async fn gather(&self, query: Query) -> Result<BTreeMap<String, Row>> {
        let report = stats::gather(&*self.process, query).await?;
        self.mark_missing(report.missing);
        Ok(report.rows)
    }

    /// Responds with a list, sorted, filtered, paged and cut to columns as the query asks.
    pub fn list(&self, mut items: Vec<Value>) -> Result {
        let mut listing = Listing::parse(self)?;
        let names: Vec<&str> = items.iter().map(|item| item["name"].as_str().unwrap_or_default()).collect();
        let page = listing.select(&names, &|at| items[at].clone())?;
        listing.respond(&mut page.into_iter().map(|at| items[at].take()))
    }

    /// Responds with one object, cut to the columns that the query asks for.
    pub fn item(&self, item: Value) -> Result {
        ok(Listing::parse(self)?.project(item))
    }

    /// Responds with the only item, or 404.
    pub(crate) fn only(&self, mut items: Vec<Value>) -> Result {
        self.item(items.pop().ok_or_else(ApiError::not_found)?)
    }
}

fn decode(route: &Route, name: &str, segment: &str) -> Result<String> {
    let invalid = |why| ApiError::bad_request(format!("{name} in the path {why}"));
    let text = percent_decode_str(segment).decode_utf8().map_err(|_| invalid("is not UTF-8"))?;
    match &*text {
        "" | "amq.default" if EXCHANGE_PARAMETERS.contains(&name) => Ok(String::new()),
        // API v2 passes an empty name on to its handler, so that the reply is the same as over AMQP 1.0.
        "" if name == "vhost" || !route.path.starts_with("/v2/") => Err(invalid("is empty")),
        _ if text.len() > MAX_NAME && !LONG_PARAMETERS.contains(&name) => Err(invalid("is longer than 255 bytes")),
        _ => Ok(text.into_owned()),
    }
}

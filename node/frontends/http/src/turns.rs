//! Which requests are listings, and how they and their replies are charged to the memory budget.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::oneshot;
use warren_broker::meter::Charge;
use warren_management::listings::{self, ListingPermit, Subject};
use warren_management::{Code, Error};

use crate::listing::Listing;
use crate::{Call, Result, Route};

/// The route's handler, which first waits for its turn if it builds a listing. It stops waiting once the sender of
/// `caller` is dropped.
pub fn handler(route: &Route, call: Call, caller: oneshot::Receiver<()>) -> BoxFuture<'static, Result> {
    let Some(subject) = subject(route) else { return (route.handler)(call) };
    // Invalid parameters are for the handler to refuse.
    let rows = Listing::parse(&call).map_or(listings::Rows::All, |listing| listing.rows());
    let estimate = listings::estimate(&call.broker, subject, call.optional_param("vhost"), rows);
    let broker = Arc::clone(&call.broker);
    let build = (route.handler)(call);

    async move {
        let turn = tokio::select! {
            turn = ListingPermit::take(broker.sessions().budget(), estimate) => turn?,
            _ = caller => return Err(Error::new(Code::Timeout, "the client has left").into()),
        };
        let (head, body) = build.await?.into_parts();
        Ok(axum::response::Response::from_parts(head, charged(body, turn).await?))
    }
    .boxed()
}

/// What a route lists. `None` for one that describes a single object, or that must answer at any time.
fn subject(route: &Route) -> Option<Subject> {
    let names = |parameter: &str| route.segments.contains(&parameter);
    if route.method != "GET" || names("{queue}") || names("{client}") || names("{props}") {
        return None;
    }

    match route.segments.as_slice() {
        ["nodes" | "health", ..] => None,
        ["definitions" | "all-configuration", ..] => Some(Subject::Definitions),
        ["overview" | "vhosts"] | ["vhosts", _] => Some(Subject::Totals),
        _ if names("bindings") => Some(Subject::Bindings),
        ["queues" | "attention" | "raft", ..] | [.., "queues" | "groups"] => Some(Subject::Queues),
        ["exchanges"] | ["exchanges", _] => Some(Subject::Exchanges),
        ["connections" | "channels" | "consumers" | "stream", ..] | [.., "connections" | "channels"] => {
            Some(Subject::Clients)
        }
        _ => route.is_paged().then_some(Subject::Settings),
    }
}

/// A reply that counts until its last byte is written. The server drops a body as soon as it has buffered it.
struct ChargedReply {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedReply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Ends the turn, and ties the charge for the reply to its body.
async fn charged(body: Body, turn: ListingPermit<'_>) -> Result<Body> {
    if body.size_hint().exact().is_none() {
        let charge = turn.finish(None);
        return Ok(Body::from_stream(body.into_data_stream().inspect(move |_| {
            let _held = &charge;
        })));
    }

    let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(Error::internal)?;
    let charge = turn.finish(Some(bytes.len()));
    Ok(Bytes::from_owner(ChargedReply { bytes, _charge: charge }).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_charged_for_what_they_list() {
        let routes = crate::v1::routes();
        let of = |path: &str| subject(routes.iter().find(|route| route.method == "GET" && route.path == path).unwrap());
        assert_eq!(of("/users/{user}/queues"), Some(Subject::Queues));
        assert_eq!(of("/exchanges/{vhost}/{source}/bindings/source"), Some(Subject::Bindings));
        assert_eq!(of("/vhosts/{vhost}/channels"), Some(Subject::Clients));
        assert_eq!(of("/permissions"), Some(Subject::Settings));
        assert_eq!(of("/definitions/{vhost}"), Some(Subject::Definitions));
        assert_eq!([of("/queues/{vhost}/{queue}"), of("/health/checks/alarms"), of("/nodes")], [None; 3]);
    }
}

//! The consistency tests' service on the peer port, where each request has to carry the cluster's secret.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::connection::{AuthState, Connection};
use super::{Inner, Transport, secret};

#[allow(missing_docs, unused_qualifications, clippy::all, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/warren.test.v1.rs"));
}

use generated::meta_kv_server::MetaKvServer;

pub use generated::meta_kv_server::MetaKv;

/// Where requests to the service go.
const PATH: &str = "/warren.test.v1.MetaKv/";
/// The header that holds the cluster's secret.
const SECRET: &str = "warren-secret";

type Response = http::Response<Body>;
type ReplyFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// Replies to requests to the service.
pub(super) type TestHandler = Box<dyn Fn(http::Request<Body>) -> ReplyFuture + Send + Sync>;

impl Transport {
    /// Sets who replies to the consistency tests. The first call counts.
    pub fn on_test<T: MetaKv>(&self, service: Arc<T>) {
        let server = MetaKvServer::from_arc(service);
        let replying = move |request| -> ReplyFuture {
            let mut server = server.clone();
            Box::pin(async move {
                match server.call(request).await {
                    Ok(response) => response,
                    Err(never) => match never {},
                }
            })
        };
        let _ = self.inner.tested.set(Box::new(replying));
    }
}

/// Whether it is for the tests' service.
pub(super) fn is_for(request: &http::Request<Body>) -> bool {
    request.uri().path().starts_with(PATH)
}

/// Replies to a request to the tests' service. The work is done where calls are served.
pub(super) async fn reply(inner: Arc<Inner>, request: http::Request<Body>) -> Response {
    if !knows_secret(&inner, &request) {
        return Status::unauthenticated("the header `warren-secret` does not hold the cluster's secret").into_http();
    }
    if let Some(connection) = request.extensions().get::<Connection>() {
        let mut auth = connection.auth.lock();
        if matches!(*auth, AuthState::Unauthenticated(_)) {
            // Mark the connection as authenticated, or it would be closed for not completing the challenge.
            *auth = AuthState::Client;
        }
    }
    let main = inner.main.clone();
    let replied = main.spawn(async move {
        match inner.tested.get() {
            Some(replying) => replying(request).await,
            None => Status::unavailable("the node is starting").into_http(),
        }
    });
    replied.await.unwrap_or_else(|error| Status::unavailable(error.to_string()).into_http())
}

fn knows_secret(inner: &Inner, request: &http::Request<Body>) -> bool {
    let given = request.headers().get(SECRET);
    given.is_some_and(|given| secret::is_secret(&inner.secrets.current, given.as_bytes()))
}

//! An HTTP/2 connection, with the limits that HTTP/1.1 gets from having one request at a time.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioExecutor;
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tower::ServiceExt;

use super::{Io, MAX_HEAD, Peer};

/// Concurrent requests of a connection.
const MAX_STREAMS: u32 = 32;
/// Unread bytes of a request's body.
const STREAM_WINDOW: u32 = 128 << 10;
/// Bytes of a response that are queued at a time.
const CHUNK: usize = 64 << 10;

struct Activity {
    /// Limits running handlers. The limit on streams does not, since a handler outlives a stream that the client resets.
    slots: Arc<Semaphore>,
    /// A response is ready, or the client has taken more of one. Pings do not count.
    progress: Notify,
}

impl Activity {
    /// Waits until no handler runs and no response has advanced for `period`.
    async fn idle_for(&self, period: Duration) {
        while timeout(period, self.progress.notified()).await.is_ok()
            || self.slots.available_permits() < MAX_STREAMS as usize
        {}
    }
}

pub async fn serve(io: Io, peer: Peer, router: Router, idle_timeout: Duration) -> hyper::Result<()> {
    let activity =
        Arc::new(Activity { slots: Arc::new(Semaphore::new(MAX_STREAMS as usize)), progress: Notify::new() });
    let shared = Arc::clone(&activity);
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (router, activity) = (router.clone(), Arc::clone(&shared));
        async move {
            let slot = Arc::new(Arc::clone(&activity.slots).acquire_owned().await);
            // The handler keeps the request's head, and with it the slot.
            request.extensions_mut().insert(Arc::clone(&slot));
            request.extensions_mut().insert(peer);
            let response = router.oneshot(request).await;
            activity.progress.notify_one();
            response.map(|response| response.map(|body| Chunked { body, rest: Bytes::new(), activity }))
        }
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEAD as u32)
        .max_send_buf_size(CHUNK)
        .initial_stream_window_size(STREAM_WINDOW)
        // Uploads that wait for memory must leave a window for the one whose turn it is.
        .initial_connection_window_size(2 * MAX_STREAMS * STREAM_WINDOW)
        .serve_connection(io, service);
    let mut connection = pin!(connection);
    // The first idle period ends in GOAWAY, which lets a request that is on its way finish. The second closes the socket.
    for _ in 0..2 {
        tokio::select! {
            result = connection.as_mut() => return result,
            () = activity.idle_for(idle_timeout) => connection.as_mut().graceful_shutdown(),
        }
    }
    Ok(())
}

/// A response body in pieces. hyper asks for the next as flow control allows, which tells a slow reader from a stalled one.
struct Chunked {
    body: Body,
    rest: Bytes,
    activity: Arc<Activity>,
}

impl hyper::body::Body for Chunked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Chunked { body, rest, activity } = self.get_mut();
        if rest.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => *rest = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }
        activity.progress.notify_one();
        Poll::Ready(Some(Ok(Frame::data(rest.split_to(rest.len().min(CHUNK))))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

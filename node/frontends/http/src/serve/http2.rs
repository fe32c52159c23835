//! An HTTP/2 connection, with the limits that HTTP/1.1 gets from having one request at a time.

use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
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
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};
use tower::ServiceExt;

use super::{Io, MAX_HEAD, Peer};

/// Concurrent requests of a connection.
const MAX_STREAMS: u32 = 32;
/// Unread bytes of a request's body.
const STREAM_WINDOW: u32 = 128 << 10;
/// Bytes of a response that are queued at a time.
const CHUNK: usize = 64 << 10;

/// When a response last advanced. It is live while its body or a queued chunk holds this.
type Advanced = Arc<Mutex<Instant>>;

#[derive(Default)]
struct Responses(Mutex<Vec<Weak<Mutex<Instant>>>>);

impl Responses {
    fn add(&self) -> Advanced {
        let advanced = Arc::new(Mutex::new(Instant::now()));
        let mut live = self.0.lock();
        live.retain(|response| response.strong_count() > 0);
        live.push(Arc::downgrade(&advanced));
        advanced
    }

    fn oldest(&self) -> Option<Instant> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|advanced| *advanced.lock()).min()
    }

    /// Waits until a live response has not advanced for `period`, whatever the others do.
    async fn stalled_for(&self, period: Duration) {
        while self.oldest().is_none_or(|oldest| oldest.elapsed() < period) {
            sleep_until(self.oldest().unwrap_or_else(Instant::now) + period).await;
        }
    }
}

struct Activity {
    /// Limits running handlers. The limit on streams does not, since a handler outlives a stream that the client
    /// resets.
    slots: Arc<Semaphore>,
    /// A response is ready, or the client has taken more of one. Pings do not count.
    progress: Notify,
    responses: Responses,
}

impl Activity {
    /// Waits until no handler runs and no response has advanced for `period`.
    async fn idle_for(&self, period: Duration) {
        while timeout(period, self.progress.notified()).await.is_ok()
            || self.slots.available_permits() < MAX_STREAMS as usize
        {}
    }
}

#[warren_env::boxed]
pub async fn serve(io: Io, peer: Peer, router: Router, idle_timeout: Duration) -> hyper::Result<()> {
    let activity = Arc::new(Activity {
        slots: Arc::new(Semaphore::new(MAX_STREAMS as usize)),
        progress: Notify::new(),
        responses: Responses::default(),
    });
    let shared = Arc::clone(&activity);
    let service = service_fn(move |mut request: Request<Incoming>| {
        let router = router.clone();
        let activity = Arc::clone(&shared);
        async move {
            let slot = Arc::new(Arc::clone(&activity.slots).acquire_owned().await);
            // Store the slot in the request, so that it stays taken for as long as the handler keeps the request's
            // head.
            request.extensions_mut().insert(Arc::clone(&slot));
            peer.attach_to(&mut request);
            let response = router.oneshot(request).await;
            activity.progress.notify_one();
            let advanced = activity.responses.add();
            response.map(|response| response.map(|body| Chunked { body, rest: Bytes::new(), activity, advanced }))
        }
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEAD as u32)
        .max_send_buf_size(CHUNK)
        .initial_stream_window_size(STREAM_WINDOW)
        // Make the connection's window larger than all stream windows together. Uploads that wait for memory then
        // cannot use up the window that the admitted upload needs.
        .initial_connection_window_size(2 * MAX_STREAMS * STREAM_WINDOW)
        .serve_connection(io, service);
    let mut connection = pin!(connection);
    // The first idle period ends in GOAWAY, which lets a request that is on its way finish. The second closes the
    // socket.
    for periods in 1..=2 {
        tokio::select! {
            result = connection.as_mut() => return result,
            () = activity.idle_for(idle_timeout) => connection.as_mut().graceful_shutdown(),
            () = activity.responses.stalled_for(idle_timeout * periods) => connection.as_mut().graceful_shutdown(),
        }
    }
    Ok(())
}

/// A response body in pieces. hyper asks for the next as flow control allows, which tells a slow reader from a stalled
/// one.
struct Chunked {
    body: Body,
    rest: Bytes,
    activity: Arc<Activity>,
    advanced: Advanced,
}

/// The last one outlives its body, and holds the memory of all that it was split from.
struct Chunk {
    bytes: Bytes,
    _response: Advanced,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl hyper::body::Body for Chunked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Chunked { body, rest, activity, advanced } = self.get_mut();
        if rest.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => *rest = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }
        activity.progress.notify_one();
        *advanced.lock() = Instant::now();
        let chunk = Chunk { bytes: rest.split_to(rest.len().min(CHUNK)), _response: Arc::clone(advanced) };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(chunk)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_responses_do_not_hide_a_stalled_one() {
        let responses = Responses::default();
        let stalled = responses.add();
        let advancing = responses.add();
        let since = *stalled.lock();
        let later = Instant::now() + Duration::from_secs(1);
        *advancing.lock() = later;
        assert_eq!(responses.oldest(), Some(since));
        drop(stalled);
        assert_eq!(responses.oldest(), Some(later));
    }
}

//! WebSockets as the streams of an HTTP/2 connection (RFC 8441).

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use h2::RecvStream;
use h2::ext::Protocol;
use h2::server::{Builder, SendResponse};
use tokio::time::{sleep_until, timeout, timeout_at};
use tungstenite::http::{Method, Request, Response, StatusCode, header};
use warren_env::time::Instant;
use warren_net::{ConnectionLimit, Socket};

use super::http2_stream::{Http2Stream, SEND_BUFFER};
use super::{Carrier, Endpoint, Peer, upgrade};
use crate::{Transport, TransportOptions};

/// Streams of one connection, the least that RFC 9113 recommends.
const MAX_STREAMS: u32 = 100;
/// Those of them that have not logged in. Each counts against the node's connection limit.
const MAX_ANONYMOUS: usize = 8;
/// Unread bytes of a stream. The connection's window has room for all, so a blocked publisher holds up no other stream.
const STREAM_WINDOW: u32 = 128 << 10;

/// Runs `serve_stream` in a task for each WebSocket that the client opens while `is_listening`. Ends once the
/// connection has had none that logged in for the login timeout.
pub async fn serve_http2<F>(
    socket: Socket,
    endpoint: Endpoint<'_>,
    options: &'static TransportOptions,
    login_timeout: Duration,
    is_listening: impl Fn() -> bool + Sync,
    serve_stream: impl Fn(Transport) -> F + Sync,
) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let serve_stream = |transport| serve_stream(transport).boxed();
    serve_streams(socket, endpoint, options, login_timeout, &is_listening, &serve_stream).await
}

/// Has no type parameters, so that all frontends share one copy of the HTTP/2 server.
#[warren_env::boxed]
async fn serve_streams(
    socket: Socket,
    endpoint: Endpoint<'_>,
    options: &'static TransportOptions,
    login_timeout: Duration,
    is_listening: &(dyn Fn() -> bool + Sync),
    serve_stream: &(dyn Fn(Transport) -> BoxFuture<'static, ()> + Sync),
) -> io::Result<()> {
    let peer = Arc::new(Peer::of(&socket));
    let mut deadline = socket.opened_at() + login_timeout;
    let handshake = Builder::new()
        .enable_connect_protocol()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(endpoint.settings.request.max_size().try_into().unwrap_or(u32::MAX))
        .max_send_buffer_size(SEND_BUFFER)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS)
        .handshake::<_, Bytes>(socket);
    let mut connection = timeout_at(deadline, handshake).await?.map_err(io::Error::other)?;

    let mut tasks = FuturesUnordered::new();
    // For each task, whether its client has logged in.
    let mut logins: Vec<Arc<AtomicBool>> = Vec::new();
    loop {
        let accepted = tokio::select! {
            accepted = connection.accept() => accepted,
            Some(ended) = tasks.next() => {
                let ended: Arc<AtomicBool> = ended;
                logins.retain(|other| !Arc::ptr_eq(other, &ended));
                if ended.load(Relaxed) {
                    deadline = Instant::now() + login_timeout;
                }
                continue;
            }
            () = sleep_until(deadline), if tasks.is_empty() => break,
        };
        let Some((request, mut respond)) = accepted.transpose().map_err(io::Error::other)? else { return Ok(()) };

        // Count each stream's task against the limit on client connections. The task can outlive its stream, and costs
        // as much as the task of a TCP connection.
        let admitted = has_room(&logins, Instant::now() >= deadline) && is_listening();
        let Some(permit) = ConnectionLimit::clients().try_acquire().filter(|_| admitted) else {
            respond.send_reset(h2::Reason::REFUSED_STREAM);
            continue;
        };

        let logged_in = Arc::new(AtomicBool::new(false));
        if let Some(serving) = open(request, respond, &peer, &logged_in, endpoint, options).map(serve_stream) {
            let task = tokio::spawn(async move {
                serving.await;
                drop(permit);
            });
            logins.push(Arc::clone(&logged_in));
            tasks.push(task.map(move |_| logged_in));
        }
    }

    connection.abrupt_shutdown(h2::Reason::NO_ERROR);
    timeout(options.close_timeout, poll_fn(|cx| connection.poll_closed(cx))).await?.map_err(io::Error::other)
}

/// An `overdue` connection needs a stream that has logged in, or overlapping anonymous ones would keep it open.
fn has_room(logins: &[Arc<AtomicBool>], overdue: bool) -> bool {
    let anonymous = logins.iter().filter(|logged_in| !logged_in.load(Relaxed)).count();
    logins.len() < MAX_STREAMS as usize && anonymous < MAX_ANONYMOUS && (!overdue || anonymous < logins.len())
}

/// Replies to a request. `None` if it is refused, or the client has reset it.
fn open(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    peer: &Arc<Peer>,
    logged_in: &Arc<AtomicBool>,
    endpoint: Endpoint<'_>,
    options: &'static TransportOptions,
) -> Option<Transport> {
    let (head, incoming) = request.into_parts();
    let is_handshake = head.method == Method::CONNECT
        && head.extensions.get::<Protocol>().is_some_and(|name| name.as_str().eq_ignore_ascii_case("websocket"))
        && head.headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    match upgrade::accept(&Request::from_parts(head, ()), is_handshake.then(Response::default), endpoint) {
        Ok((response, websocket)) => {
            let stream = Http2Stream::new(
                Arc::clone(peer),
                Arc::clone(logged_in),
                incoming,
                respond.send_response(response, false).ok()?,
            );
            Some(Transport::over(Carrier::Http2(Box::new(stream)), Instant::now(), Some(websocket), options))
        }
        Err(status) => {
            tracing::info!(peer = %peer.address, %status, "WebSocket over HTTP/2 refused");
            let _ = respond.send_response(refusal(status), true);
            None
        }
    }
}

fn refusal(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_streams_are_limited_in_number_and_time() {
        let streams = |count, logged_in| {
            vec![logged_in; count].into_iter().map(AtomicBool::new).map(Arc::new).collect::<Vec<_>>()
        };
        assert!(has_room(&streams(MAX_ANONYMOUS - 1, false), false));
        assert!(!has_room(&streams(MAX_ANONYMOUS, false), false));
        assert!(!has_room(&streams(1, false), true));
        assert!(has_room(&streams(MAX_ANONYMOUS, true), true));
        assert!(!has_room(&streams(MAX_STREAMS as usize, true), false));
    }
}

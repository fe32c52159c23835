//! WebSockets as the streams of an HTTP/2 connection (RFC 8441).

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::ext::Protocol;
use h2::server::{Builder, SendResponse};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tungstenite::http::{Method, Request, Response, StatusCode, header};
use warren_net::{ConnectionLimit, Socket};

use super::http2_stream::{Http2Stream, SEND_BUFFER};
use super::{CLOSE_TIMEOUT, Link, Peer, Transport, upgrade};
use crate::settings::{Settings, WebSocketSettings};

/// Streams of one connection, the least that RFC 9113 recommends.
const MAX_STREAMS: u32 = 100;
/// Unread bytes of a stream. The connection's window has room for all, so a blocked publisher holds up no other stream.
const STREAM_WINDOW: u32 = 128 << 10;

/// Runs `serve_stream` in a task for each WebSocket that the client opens while `is_listening`. Ends once the connection
/// has had none for the login timeout.
pub async fn serve<F>(
    socket: Socket,
    settings: &Settings,
    is_listening: impl Fn() -> bool,
    serve_stream: impl Fn(Transport) -> F,
) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let (peer, mut deadline) = (Arc::new(Peer::of(&socket)), socket.opened_at() + settings.login_timeout);
    let handshake = Builder::new()
        .enable_connect_protocol()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(upgrade::MAX_REQUEST as u32)
        .max_send_buffer_size(SEND_BUFFER)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS)
        .handshake::<_, Bytes>(socket);
    let mut connection = timeout_at(deadline, handshake).await?.map_err(io::Error::other)?;
    let mut tasks = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            accepted = connection.accept() => accepted,
            Some(_) = tasks.next() => {
                deadline = Instant::now() + settings.login_timeout;
                continue;
            }
            () = sleep_until(deadline), if tasks.is_empty() => break,
        };
        let Some((request, mut respond)) = accepted.transpose().map_err(io::Error::other)? else { return Ok(()) };
        // A task can outlive its stream, and costs as much as that of a socket.
        let has_room = tasks.len() < MAX_STREAMS as usize && is_listening();
        let Some(permit) = ConnectionLimit::clients().try_acquire().filter(|_| has_room) else {
            respond.send_reset(h2::Reason::REFUSED_STREAM);
            continue;
        };
        if let Some(serving) = open(request, respond, &peer, &settings.websocket).map(&serve_stream).map(Box::pin) {
            tasks.push(tokio::spawn(async move {
                serving.await;
                drop(permit);
            }));
        }
    }
    connection.abrupt_shutdown(h2::Reason::NO_ERROR);
    timeout(CLOSE_TIMEOUT, poll_fn(|cx| connection.poll_closed(cx))).await?.map_err(io::Error::other)
}

/// Replies to a request. `None` if it is refused, or the client has reset it.
fn open(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    peer: &Arc<Peer>,
    settings: &WebSocketSettings,
) -> Option<Transport> {
    let (head, incoming) = request.into_parts();
    let is_handshake = head.method == Method::CONNECT
        && head.extensions.get::<Protocol>().is_some_and(|name| name.as_str().eq_ignore_ascii_case("websocket"))
        && head.headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    match upgrade::accept(&Request::from_parts(head, ()), is_handshake.then(Response::default), settings) {
        Ok((response, websocket)) => {
            let stream = Http2Stream::new(Arc::clone(peer), incoming, respond.send_response(response, false).ok()?);
            Some(Transport::over(Link::Http2(Box::new(stream)), Instant::now(), Some(websocket)))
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

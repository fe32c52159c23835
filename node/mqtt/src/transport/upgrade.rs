//! The HTTP request that opens a WebSocket.

use std::io;

use bytes::{Buf, BufMut};
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, Response, create_response, write_response};
use tungstenite::http::{HeaderValue, StatusCode, header};
use warren_proto::amqp091::FrameSink;

use super::Transport;
use super::websocket::WebSocket;
use crate::settings::WebSocketSettings;

/// Bytes of the request at which it is refused. Browsers send cookies.
const MAX_REQUEST: usize = 32 << 10;
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

impl Transport {
    /// Replies to the upgrade request, and switches to WebSocket framing.
    pub async fn upgrade(&mut self, settings: &WebSocketSettings) -> io::Result<()> {
        let accepted = loop {
            self.read().await?;
            match Request::try_parse(&self.input) {
                Ok(Some((len, request))) => {
                    self.input.advance(len);
                    break accept(&request, settings);
                }
                Ok(None) if self.input.len() < MAX_REQUEST => {}
                Ok(None) | Err(_) => break Err(StatusCode::BAD_REQUEST),
            }
        };
        let response = accepted.unwrap_or_else(refusal);
        write_response(self.output.buffer().writer(), &response).map_err(io::Error::other)?;
        self.flush().await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(io::Error::other(format!("WebSocket upgrade refused with {}", response.status())));
        }
        let websocket = self.websocket.insert(Box::new(WebSocket::new(settings.max_frame_size)));
        websocket.input = std::mem::take(&mut self.input);
        websocket.decode(&mut self.input)
    }
}

fn accept(request: &Request, settings: &WebSocketSettings) -> Result<Response, StatusCode> {
    if request.uri().path() != settings.path {
        return Err(StatusCode::NOT_FOUND);
    }
    if let Some(origin) = request.headers().get(header::ORIGIN)
        && !settings.allowed_origins.is_empty()
        && !settings.allowed_origins.iter().any(|allowed| allowed == "*" || allowed.as_bytes() == origin.as_bytes())
    {
        return Err(StatusCode::FORBIDDEN);
    }
    let lists = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|list| list.to_str().ok());
    let chosen = lists
        .flat_map(|list| list.split(','))
        .find_map(|offered| SUBPROTOCOLS.into_iter().find(|name| *name == offered.trim()));
    let (mut response, chosen) = create_response(request).ok().zip(chosen).ok_or(StatusCode::BAD_REQUEST)?;
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
    if let Some(policy) = settings.hsts.as_ref().and_then(|policy| HeaderValue::from_str(policy).ok()) {
        response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, policy);
    }
    Ok(response)
}

fn refusal(status: StatusCode) -> Response {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    response
}

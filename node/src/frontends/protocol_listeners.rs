//! The four listeners of a protocol that also runs over WebSocket, as MQTT and STOMP do: each transport with and
//! without TLS.

use warren_net::{Handler, ListenerOptions, TlsAcceptor};

use super::endpoints::{Endpoints, WebDraft};
use super::{Context, ListenerKind};
use crate::config::Problem;
use crate::config::listener_list::ListenerList;
use crate::config::settings::Listeners;
use crate::server::listeners::Service;

/// How a protocol describes its listeners.
pub struct ListenerKinds {
    /// The first part of the protocol's keys, such as `mqtt`. Those for WebSocket have `web_` before it.
    pub prefix: &'static str,
    pub plain: ListenerKind,
    pub secure: ListenerKind,
    pub web: ListenerKind,
    pub web_secure: ListenerKind,
}

/// The addresses and options of a protocol's listeners.
#[derive(Clone, Debug, Default)]
pub struct ProtocolListeners {
    /// From `PREFIX.listeners`.
    pub native: Endpoints,
    /// From `web_PREFIX.tcp` and `web_PREFIX.ssl`.
    pub web: Endpoints,
    /// The certificates of `web_PREFIX.ssl`. The native listener with TLS uses `ssl_options` instead.
    pub web_tls: Option<TlsAcceptor>,
}

impl ProtocolListeners {
    /// The listeners to start, with the handlers for native and for WebSocket connections.
    pub fn services(
        &self,
        kinds: &ListenerKinds,
        &Context { settings, plain, .. }: &Context<'_>,
        native: Handler,
        websocket: Handler,
    ) -> Vec<Service> {
        let secure_web = ListenerOptions { tls: self.web_tls.clone(), ..self.web.options(plain) };
        vec![
            kinds.plain.service(settings, self.native.options(plain), native.clone()),
            kinds.secure.service(settings, self.native.options(plain), native),
            kinds.web.service(settings, self.web.options(plain), websocket.clone()),
            kinds.web_secure.service(settings, secure_web, websocket),
        ]
    }
}

/// The lines about a protocol's listeners that have been read.
#[derive(Debug, Default)]
pub struct ListenersDraft {
    pub plain: ListenerList,
    pub secure: ListenerList,
    pub web: WebDraft,
}

impl ListenersDraft {
    /// Sets the addresses in `own`, and loads the certificates for WebSocket. `node` is what all listeners share.
    pub fn finish(
        self,
        kinds: &ListenerKinds,
        own: &mut ProtocolListeners,
        node: &mut Listeners,
        problems: &mut Vec<Problem>,
        warnings: &mut Vec<Problem>,
    ) {
        let prefix = kinds.prefix;
        own.native.secure = self.secure.finish(&format!("{prefix}.listeners.ssl"), warnings).unwrap_or_default();
        let is_mutual = node.requires_certificates && !own.native.secure.is_empty();
        let plain = self.plain.finish(&format!("{prefix}.listeners.tcp"), warnings);
        own.native.plain = plain.unwrap_or_else(|| kinds.plain.default_addresses(is_mutual, node));

        let web_kinds = [&kinds.web, &kinds.web_secure];
        own.web_tls = self.web.finish(&format!("web_{prefix}"), web_kinds, &mut own.web, node, problems);
    }
}

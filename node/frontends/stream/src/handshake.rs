//! Properties, login, tuning and `Open`.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_broker::access::{Client, Principal};
use warren_broker::error::Restriction;
use warren_broker::limits::Admission;
use warren_broker::stats::Protocol;
use warren_broker::{Broker, BrokerError, ConnectionInfo, identity, operations};
use warren_proto::stream::{Call, Code, FrameWriter, Properties, Request, key};
use warren_proto::table::FieldTable;

use crate::context::Context;
use crate::transport::{End, Transport};
use crate::{Mechanism, Settings};

/// Bytes of a `Publish` frame besides its one message, at most.
const PUBLISH_OVERHEAD: usize = 1 << 16;

pub struct Handshake<'a> {
    pub transport: &'a mut Transport,
    pub broker: Arc<Broker>,
    pub settings: Arc<Settings>,
    /// One for each connection that the node may have.
    pub slots: Arc<Semaphore>,
}

impl Handshake<'_> {
    /// Returns once the connection is registered with the broker.
    pub async fn run(mut self) -> Result<(Context, OwnedSemaphorePermit), End> {
        let (properties, user, auth_mechanism) = self.log_in().await?;
        let (frame_max, heartbeat, correlation, vhost) = self.tune().await?;
        let (admitted, response) = (self.admit(&user, &vhost).await, FrameWriter::response(key::OPEN, correlation));
        let (_admission, slot) = match admitted {
            Ok(admitted) => admitted,
            Err(error) => {
                self.transport.send(response.code(Code::VirtualHostAccessFailure).map(&[]));
                return Err(End::Refused(Code::VirtualHostAccessFailure, error.to_string()));
            }
        };
        let Handshake { transport, broker, settings, .. } = self;
        let (tls, local) = (transport.socket.tls_info().map(Box::new), transport.socket.local_addr());
        let endpoint = broker.router().streams().endpoint(broker.me(), tls.is_some()).await;
        let (host, port) = endpoint.map_or((local.ip().to_string(), local.port()), |at| (at.host, at.port));
        transport
            .send(response.code(Code::Ok).map(&[("advertised_host", &host), ("advertised_port", &port.to_string())]));
        transport.frame_max =
            if frame_max == 0 { settings.max_message_size + PUBLISH_OVERHEAD } else { frame_max as usize };
        let connection = broker.connections().add(ConnectionInfo {
            user: user.name.to_string(),
            vhost: vhost.clone(),
            protocol: "stream",
            peer: transport.socket.peer_addr(),
            local,
            tls,
            client_name: properties.get("connection_name").cloned(),
            container_id: None,
            client_properties: properties
                .into_iter()
                .fold(FieldTable::new(), |table, (k, v)| table.with(&k, v))
                .to_bytes(),
            channel_max: 0,
            frame_max,
            heartbeat: heartbeat.try_into().unwrap_or(u16::MAX),
            auth_mechanism,
            traffic: Arc::clone(&transport.traffic),
        });
        let caller = operations::Context { user, vhost: vhost.into(), connection: connection.id };
        Ok((Context { broker, settings, caller, connection }, slot))
    }

    async fn log_in(&mut self) -> Result<(Properties, Arc<Principal>, String), End> {
        let mut properties = Properties::new();
        loop {
            let Request::Call { key, correlation, call } = self.transport.request().await? else {
                return Err(out_of_order());
            };
            let reply = FrameWriter::response(key, correlation);
            let reply = match call {
                Call::PeerProperties(theirs) => {
                    properties = theirs;
                    reply.code(Code::Ok).map(&self.server_properties())
                }
                Call::SaslHandshake => reply
                    .code(Code::Ok)
                    .array(self.settings.mechanisms.iter().map(Mechanism::name), FrameWriter::string),
                Call::SaslAuthenticate { mechanism, response } => {
                    let user = self.authenticate(&mechanism, &response).await;
                    let claimed = plain(&response).map_or("", |(name, _)| name);
                    let name = user.as_ref().map_or(claimed, |user| &*user.name);
                    self.broker.stats().login(
                        Protocol::Stream,
                        self.transport.socket.peer_addr().ip(),
                        name,
                        user.is_ok(),
                    );
                    let code = if let Err(End::Refused(code, _)) = &user { *code } else { Code::Ok };
                    if code != Code::Ok {
                        tokio::time::sleep(self.settings.auth_failure_delay).await;
                    }
                    self.transport.send(reply.code(code));
                    return Ok((properties, user?, mechanism));
                }
                _ => return Err(out_of_order()),
            };
            self.transport.send(reply);
        }
    }

    fn server_properties(&self) -> Vec<(&str, &str)> {
        let mut all = BTreeMap::from([
            ("copyright", "Copyright (c) the Warren authors"),
            ("information", "Licensed under the Apache License 2.0"),
            ("platform", identity::PRODUCT),
            ("product", identity::CLIENT_PRODUCT),
            ("version", identity::CLIENT_VERSION),
            ("warren_version", identity::VERSION),
        ]);
        all.extend(self.settings.server_properties.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        all.into_iter().collect()
    }

    async fn authenticate(&self, mechanism: &str, response: &[u8]) -> Result<Arc<Principal>, End> {
        let refused = |code, text: &str| End::Refused(code, text.to_owned());
        let client = Client::of(&self.transport.socket);
        let user = match self.settings.mechanisms.iter().find(|offered| offered.name() == mechanism) {
            None => return Err(refused(Code::SaslMechanismNotSupported, "the mechanism is not offered")),
            Some(Mechanism::Plain) => {
                let (user, password) =
                    plain(response).ok_or_else(|| refused(Code::SaslError, "malformed SASL response"))?;
                self.broker.authenticate(user, password, client).await
            }
            Some(Mechanism::External(from)) => {
                let certificate = self.transport.socket.peer_certificate();
                let certificate =
                    certificate.ok_or_else(|| refused(Code::AuthenticationFailure, "no client certificate"))?;
                self.broker.authenticate_certificate(&certificate, *from, client).await
            }
        };
        user.map_err(|error| End::Refused(Code::AuthenticationFailure, error.to_string()))
    }

    /// Returns the frame size and heartbeat, and the correlation and virtual host of `Open`.
    async fn tune(&mut self) -> Result<(u32, u32, u32, String), End> {
        let (mut frame_max, mut heartbeat) = (self.settings.tuning.frame_max, self.settings.tuning.heartbeat.into());
        self.transport.send(FrameWriter::new(key::TUNE).u32(frame_max).u32(heartbeat));
        loop {
            match self.transport.request().await? {
                Request::Tune { frame_max: size, heartbeat: seconds } => {
                    frame_max = [frame_max, size].into_iter().filter(|size| *size > 0).min().unwrap_or(0);
                    heartbeat = seconds;
                }
                Request::Heartbeat => {}
                Request::Call { correlation, call: Call::Open(vhost), .. } => {
                    return Ok((frame_max, heartbeat, correlation, vhost));
                }
                _ => return Err(out_of_order()),
            }
        }
    }

    async fn admit(&self, user: &Principal, vhost: &str) -> Result<(Admission, OwnedSemaphorePermit), BrokerError> {
        self.broker.feature_flags().require_warren_0_2("the stream protocol")?;
        self.broker.check_vhost_access(user, vhost)?;
        let slot = Arc::clone(&self.slots).try_acquire_owned();
        let slot =
            slot.map_err(|_| BrokerError::from(Restriction::ConnectionLimit { key: "stream.max_connections" }))?;
        Ok((self.broker.admit_connection(&user.name, vhost).await?, slot))
    }
}

pub fn out_of_order() -> End {
    End::Refused(Code::UnknownFrame, "command is not allowed at this point".into())
}

/// Reads `[authzid] NUL user NUL password` (RFC 4616).
fn plain(response: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
    Some((std::str::from_utf8(parts.next()?).ok()?, parts.next()?))
}

/// Takes a new secret on an open connection.
pub fn reauthenticate(cx: &Context, mechanism: &str, response: &[u8]) -> Result<(), Code> {
    if mechanism != cx.connection.info.auth_mechanism {
        return Err(Code::SaslCannotChangeMechanism);
    }
    let (user, secret) = plain(response).ok_or(Code::SaslError)?;
    // A token names its user itself.
    if cx.caller.user.is_internal() && user != &*cx.caller.user.name {
        return Err(Code::SaslCannotChangeUsername);
    }
    cx.broker.update_secret(&cx.caller.user, secret, &cx.caller.vhost).map_err(|_| Code::AuthenticationFailure)
}

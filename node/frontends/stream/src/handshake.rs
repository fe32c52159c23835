//! Properties, login, tuning and `Open`.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_broker::access::Principal;
use warren_broker::{Broker, ConnectionInfo, identity};
use warren_connection::{Admitted, ClientNames, Refusal, Slots, admit};
use warren_proto::stream::{Call, Code, FrameWriter, Properties, Request, key};
use warren_proto::table::FieldTable;

use crate::login::Login;
use crate::transport::{End, Wire};
use crate::{Mechanism, Settings};

/// Bytes of a `Publish` frame besides its one message, at most.
const PUBLISH_OVERHEAD: usize = 1 << 16;

pub struct Handshake<'a> {
    pub wire: &'a mut Wire,
    pub broker: &'a Broker,
    pub settings: &'a Settings,
    pub slots: &'a Slots,
    pub names: &'a mut ClientNames,
}

/// A client whose `Open` has succeeded.
pub struct Opened {
    pub user: Arc<Principal>,
    pub info: ConnectionInfo,
    pub admission: Admitted,
}

impl Handshake<'_> {
    /// The response to `Open` is left in the output.
    pub async fn run(mut self) -> Result<Opened, End> {
        let (properties, user, auth_mechanism) = self.log_in().await?;
        self.names.user = Some(user.name.to_string());
        let (frame_max, heartbeat, correlation, vhost) = self.tune().await?;
        let admitted = self.admit(&user, &vhost).await;
        let response = FrameWriter::response(key::OPEN, correlation);
        let admission = match admitted {
            Ok(admission) => admission,
            Err(end) => {
                self.wire.send(response.code(Code::VirtualHostAccessFailure).map(&[]));
                return Err(end);
            }
        };
        let Handshake { wire, broker, settings, .. } = self;
        let info = ConnectionInfo {
            client_name: properties.get("connection_name").cloned(),
            client_properties: properties
                .into_iter()
                .fold(FieldTable::new(), |table, (k, v)| table.with(&k, v))
                .to_bytes(),
            frame_max,
            heartbeat: heartbeat.try_into().unwrap_or(u16::MAX),
            ..wire.transport.connection_info("stream", &user.name, &vhost, &auth_mechanism)
        };
        let endpoint = broker.router().streams().endpoint(broker.me(), info.tls.is_some()).await;
        let (host, port) = endpoint.map_or((info.local.ip().to_string(), info.local.port()), |at| (at.host, at.port));
        wire.send(response.code(Code::Ok).map(&[("advertised_host", &host), ("advertised_port", &port.to_string())]));
        wire.frame_max = if frame_max == 0 { settings.max_message_size + PUBLISH_OVERHEAD } else { frame_max as usize };
        Ok(Opened { user, info, admission })
    }

    async fn log_in(&mut self) -> Result<(Properties, Arc<Principal>, String), End> {
        let mut properties = Properties::new();
        loop {
            let Request::Call { key, correlation, call } = self.wire.request().await? else {
                return Err(out_of_order());
            };
            let reply = FrameWriter::response(key, correlation);
            let reply = match call {
                Call::PeerProperties(theirs) => {
                    properties = theirs;
                    self.names.name = properties.get("connection_name").cloned();
                    reply.code(Code::Ok).map(&self.server_properties())
                }
                Call::SaslHandshake => reply
                    .code(Code::Ok)
                    .array(self.settings.mechanisms.iter().map(Mechanism::name), FrameWriter::string),
                Call::SaslAuthenticate { mechanism, response } => {
                    let login =
                        Login { broker: self.broker, settings: self.settings, transport: &mut self.wire.transport };
                    let user = login.attempt(&mechanism, &response).await;
                    let code = if let Err(End::Refused(code, _)) = &user { *code } else { Code::Ok };
                    self.wire.send(reply.code(code));
                    return Ok((properties, user?, mechanism));
                }
                _ => return Err(out_of_order()),
            };
            self.wire.send(reply);
        }
    }

    fn server_properties(&self) -> Vec<(&str, &str)> {
        let mut all = BTreeMap::from([
            ("copyright", "Copyright (c) the Warren authors"),
            ("information", "Licensed under the Apache License 2.0"),
            ("platform", identity::PRODUCT),
            ("product", identity::CLIENT_PRODUCT),
            ("version", self.broker.feature_flags().client_version()),
            ("warren_version", identity::VERSION),
        ]);
        all.extend(self.settings.server_properties.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        all.into_iter().collect()
    }

    /// Returns the frame size and heartbeat, and the correlation and virtual host of `Open`.
    async fn tune(&mut self) -> Result<(u32, u32, u32, String), End> {
        let mut frame_max = self.settings.tuning.frame_max;
        let mut heartbeat = self.settings.tuning.heartbeat.into();
        self.wire.send(FrameWriter::new(key::TUNE).u32(frame_max).u32(heartbeat));
        loop {
            match self.wire.request().await? {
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

    async fn admit(&mut self, user: &Principal, vhost: &str) -> Result<Admitted, End> {
        let refused = |text| End::Refused(Code::VirtualHostAccessFailure, text);
        let admitting = admit(self.broker, user, vhost, None, Some(self.slots));
        self.wire.transport.unless_abandoned(admitting).await?.map_err(|refusal| match refusal {
            Refusal::NoSlot => refused("stream.max_connections is reached".to_owned()),
            other => refused(other.to_string()),
        })
    }
}

pub fn out_of_order() -> End {
    End::Refused(Code::UnknownFrame, "command is not allowed at this point".into())
}

//! Decides who a client is, and which virtual host it uses.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use warren_broker::access::{Client, Principal};
use warren_broker::error::LoopbackRule;
use warren_broker::stats::Protocol;
use warren_connection::{LoginAttempt, Peer, Transport};
use warren_metastore::records::GlobalParameter;
use warren_net::Certificate;
use warren_proto::mqtt::properties::id;
use warren_proto::mqtt::{Connect, Reason, Version};

use crate::fault::Fault;
use crate::read_ahead::has_publish;
use crate::service::Mqtt;

/// Bytes of a client identifier, at most. It is repeated in the metadata for every subscription.
const MAX_CLIENT_ID: usize = 1024;

pub struct Login {
    pub user: Arc<Principal>,
    pub vhost: Arc<str>,
    pub client_id: Arc<str>,
    pub mechanism: &'static str,
    /// The user that the client's certificate names, even if it logged in as another.
    pub certificate_name: Option<String>,
}

/// A failed login. The text of `fault` is only for the log.
struct Refused {
    fault: Fault,
    rule: Option<LoopbackRule>,
}

pub fn protocol(version: Version) -> Protocol {
    match version {
        Version::V31 => Protocol::Mqtt310,
        Version::V311 => Protocol::Mqtt311,
        Version::V5 => Protocol::Mqtt50,
    }
}

impl Mqtt {
    /// A client whose credentials fail is kept waiting, and is not told why, unless they work only on loopback.
    pub(crate) async fn login(&self, connect: &Connect<'_>, transport: &mut Transport) -> Result<Login, Fault> {
        if connect.properties.get(id::AUTHENTICATION_METHOD).is_some() {
            return Err(Fault::new(Reason::BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported"));
        }
        let peer = &transport.peer();
        let certificate = peer.certificate();
        let client_id = self.client_id(connect, certificate)?;
        self.check_capacity(transport.framing())?;
        let (vhost, name) = self.vhost(connect.user_name, peer.local.port(), certificate);
        if self.broker.is_vhost_full(&vhost).await {
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, "vhost connection limit is reached"));
        }
        let checking = self.authenticate(vhost, (name, connect.password), client_id, peer);
        let login = transport.unless_abandoned_with(has_publish, checking).await;
        let login = login.map_err(|error| Fault::new(Reason::SERVER_UNAVAILABLE, error))?;
        if let Err(Refused { fault, .. }) = &login {
            tracing::error!(peer = %peer.address, client_id = connect.client_id, reason = fault.text, "MQTT login failed");
        }
        let attempt = LoginAttempt {
            protocol: protocol(connect.version),
            claimed: connect.user_name.unwrap_or_default(),
            user: login.as_ref().ok().map(|login| &*login.user),
            failure_delay: self.settings.auth_failure_delay,
        };
        attempt.finish(&self.broker, transport).await;
        login.map_err(|Refused { fault, rule }| match rule {
            Some(rule) => Fault::new(fault.reason, rule),
            None => Fault::new(fault.reason, "login refused; the broker's log has the reason"),
        })
    }

    fn client_id(&self, connect: &Connect<'_>, certificate: Option<&Certificate>) -> Result<Arc<str>, Fault> {
        let invalid = |text: &str| Err(Fault::new(Reason::CLIENT_IDENTIFIER_NOT_VALID, text));
        let binding = certificate.zip(self.settings.certificate_client_id);
        match connect.client_id {
            given if binding.is_some_and(|(certificate, from)| certificate.contradicts(from, given)) => {
                invalid("the client identifier differs from the certificate")
            }
            given if given.len() > MAX_CLIENT_ID => invalid("the client identifier is too long"),
            "" if connect.version != Version::V5 && !connect.clean_start => {
                invalid("a persistent session needs a client identifier")
            }
            "" => {
                let mut random = [0; 16];
                warren_env::random::fill(&mut random).map_err(|error| Fault::new(Reason::SERVER_UNAVAILABLE, error))?;
                Ok(URL_SAFE_NO_PAD.encode(random).into())
            }
            given => Ok(given.into()),
        }
    }

    async fn authenticate(
        &self,
        vhost: Arc<str>,
        (name, password): (Option<&str>, Option<&[u8]>),
        client_id: Arc<str>,
        peer: &Peer,
    ) -> Result<Login, Refused> {
        let bad = |text: String| Refused { fault: Fault::new(Reason::BAD_USER_NAME_OR_PASSWORD, text), rule: None };
        if self.broker.metadata().vhost(&vhost).is_none() {
            return Err(bad(format!("vhost '{vhost}' not found")));
        }

        let client = Client { client_id: Some(client_id.to_string()), vhost: Some(vhost.to_string()), ..peer.client() };
        let external = peer.certificate().zip(self.settings.certificate_login);
        let certificate_name = external.and_then(|(certificate, from)| certificate.login_name(from));
        let (mechanism, user) = match (name, password, external, &self.settings.anonymous) {
            (Some(name), Some(password @ [_, ..]), ..) => {
                ("PLAIN", self.broker.access().authenticate(name, password, client).await)
            }
            (None, None, Some((certificate, from)), _) => {
                ("EXTERNAL", self.broker.access().authenticate_certificate(certificate, from, client).await)
            }
            (None, None, None, Some((name, password))) => {
                ("ANONYMOUS", self.broker.access().authenticate(name, password.as_bytes(), client).await)
            }
            _ => return Err(bad("the user name or the password is missing".into())),
        };

        let user = user.map_err(|error| {
            let rule = error.loopback_rule().cloned();
            let reason = if rule.is_some() { Reason::NOT_AUTHORIZED } else { Reason::BAD_USER_NAME_OR_PASSWORD };
            Refused { fault: Fault::new(reason, error), rule }
        })?;

        self.broker
            .access()
            .check_vhost_login(&user, &vhost)
            .await
            .map_err(|error| Refused { fault: Fault::new(Reason::NOT_AUTHORIZED, error), rule: None })?;
        Ok(Login { user, vhost, client_id, mechanism, certificate_name })
    }

    /// The virtual host, and the user name without a prefix that chose it.
    fn vhost<'a>(
        &self,
        name: Option<&'a str>,
        port: u16,
        certificate: Option<&Certificate>,
    ) -> (Arc<str>, Option<&'a str>) {
        let mapped = |parameter: &str, key: String| {
            let mapping = GlobalParameter::get(&self.broker.metadata().tree(), parameter).ok()??;
            Some((Arc::<str>::from(mapping.value.get(key)?.as_str()?), name))
        };
        let by_port = || mapped("mqtt_port_to_vhost_mapping", port.to_string());
        let by_prefix = || {
            let (vhost, user) = name.filter(|_| !self.settings.ignore_colons_in_username)?.rsplit_once(':')?;
            Some((Arc::<str>::from(vhost), Some(user)))
        };
        let chosen = match certificate {
            Some(certificate) => {
                mapped("mqtt_default_vhosts", certificate.subject()).or_else(by_port).or_else(by_prefix)
            }
            None => by_prefix().or_else(by_port),
        };
        chosen.unwrap_or_else(|| (self.settings.vhost.as_str().into(), name))
    }
}

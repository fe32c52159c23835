//! SASL: the mechanisms that a client is offered, and the check of its response.

use std::sync::Arc;
use std::time::Duration;

use tracing::error;
use warren_broker::access::Principal;
use warren_broker::stats::Protocol;
use warren_broker::{Broker, BrokerError};
use warren_connection::{LoginAttempt, Peer, Transport};
use warren_proto::amqp091::{ConnectionStartOk, Credentials, ProtocolError, ReplyCode};

use super::framed_socket::FramedError;
use super::handshake::{ClientProperties, Failed};
use crate::settings::Settings;

/// How a client logs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    /// NUL user NUL password.
    Plain,
    /// A field table.
    AmqPlain,
    /// As the configured user.
    Anonymous,
    /// As the user that its verified certificate names.
    External,
}

impl Mechanism {
    /// Its SASL name.
    pub const fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::AmqPlain => "AMQPLAIN",
            Mechanism::Anonymous => "ANONYMOUS",
            Mechanism::External => "EXTERNAL",
        }
    }

    /// The configured mechanisms that a connection can use.
    pub(super) fn offered(settings: &Settings, has_certificate: bool) -> Vec<Self> {
        let usable = |mechanism: &Mechanism| match mechanism {
            Mechanism::Plain | Mechanism::AmqPlain => true,
            Mechanism::Anonymous => settings.anonymous.is_some(),
            Mechanism::External => has_certificate,
        };
        settings.mechanisms.iter().copied().filter(usable).collect()
    }
}

/// Authenticates the client. A failure is logged here.
pub(super) async fn login(
    broker: &Broker,
    settings: &Settings,
    transport: &mut Transport,
    peer: &Peer,
    offered: &[Mechanism],
    start_ok: &ConnectionStartOk,
    client: &ClientProperties,
) -> Result<(Mechanism, Arc<Principal>), Failed> {
    let name = start_ok.mechanism.as_str();
    let Some(&mechanism) = offered.iter().find(|mechanism| mechanism.name() == name) else {
        error!(peer = %peer.address, mechanism = name, "client asked for an authentication mechanism that is not offered");
        tokio::time::sleep(settings.auth_failure_delay).await;
        return Err(Failed::Login);
    };

    let checking = authenticate(broker, settings, peer, mechanism, &start_ok.response);
    let checked = transport.unless_abandoned(checking).await.map_err(FramedError::Io)?;
    let (claimed, user) = match &checked {
        Some((claimed, Ok(user))) => (claimed.as_str(), Some(user)),
        Some((user, Err(error))) => {
            error!(peer = %peer.address, user, name = client.name, mechanism = name, error = error.to_string(), "login refused");
            (user.as_str(), None)
        }
        None => {
            error!(peer = %peer.address, mechanism = name, "client sent an authentication response that cannot be read");
            ("", None)
        }
    };

    // Skip the failure delay for a client with the capability `authentication_failure_close`, if its credentials could
    // be checked.
    let is_told = client.authentication_failure_close && checked.is_some();
    let failure_delay = if is_told { Duration::ZERO } else { settings.auth_failure_delay };
    let attempt = LoginAttempt { protocol: Protocol::Amqp091, claimed, user: user.map(Arc::as_ref), failure_delay };
    attempt.finish(broker, transport).await;

    match user {
        Some(user) => Ok((mechanism, Arc::clone(user))),
        None if is_told => {
            let rule = checked.as_ref().and_then(|(_, result)| result.as_ref().err()?.loopback_rule());
            let text = match rule {
                Some(rule) => format!("Login was refused using authentication mechanism {name}: {rule}"),
                None => {
                    format!(
                        "Login was refused using authentication mechanism {name}. For details see the broker logfile."
                    )
                }
            };
            Err(ProtocolError::new(ReplyCode::AccessRefused, text).on_connection().into())
        }
        None => Err(Failed::Login),
    }
}

/// The name that a client claimed, and the result of checking it.
type Attempt = (String, Result<Arc<Principal>, BrokerError>);

/// `None` if the response is malformed.
async fn authenticate(
    broker: &Broker,
    settings: &Settings,
    peer: &Peer,
    mechanism: Mechanism,
    response: &[u8],
) -> Option<Attempt> {
    let client = peer.client();
    let Credentials { user, password } = match mechanism {
        Mechanism::Plain => Credentials::from_plain(response)?,
        Mechanism::AmqPlain => Credentials::from_amqplain(response)?,
        Mechanism::Anonymous => {
            let login = settings.anonymous.as_ref()?;
            Credentials { user: &login.user, password: login.password.as_bytes() }
        }
        Mechanism::External => {
            let certificate = peer.certificate()?;
            let result = broker.access().authenticate_certificate(certificate, settings.login_from, client).await;
            return Some((certificate.subject(), result));
        }
    };
    Some((user.to_owned(), broker.access().authenticate(user, password, client).await))
}

#[cfg(test)]
mod tests {
    use super::Mechanism::{AmqPlain, Anonymous, External, Plain};
    use super::*;
    use crate::settings::AnonymousLogin;

    #[test]
    fn only_configured_and_usable_mechanisms_are_offered() {
        let mut settings = Settings::default();
        assert_eq!(Mechanism::offered(&settings, true), [Plain, AmqPlain]);
        settings.anonymous = Some(AnonymousLogin { user: "guest".into(), password: "guest".into() });
        assert_eq!(Mechanism::offered(&settings, true), [Plain, AmqPlain, Anonymous]);
        settings.mechanisms = vec![External, AmqPlain];
        assert_eq!(Mechanism::offered(&settings, true), [External, AmqPlain]);
        assert_eq!(Mechanism::offered(&settings, false), [AmqPlain]);
    }
}

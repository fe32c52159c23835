//! SASL: the mechanisms that a client is offered, and the check of its response.

use std::sync::Arc;

use tracing::warn;
use warren_broker::access::{Client, Principal};
use warren_broker::stats::Protocol;
use warren_broker::{Broker, BrokerError};
use warren_net::Socket;
use warren_proto::amqp091::{ConnectionStartOk, Credentials, ProtocolError, ReplyCode};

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
    socket: &Socket,
    offered: &[Mechanism],
    start_ok: &ConnectionStartOk,
    client: &ClientProperties,
) -> Result<(Mechanism, Arc<Principal>), Failed> {
    let (peer, name) = (socket.peer_addr(), start_ok.mechanism.as_str());
    if let Some(&mechanism) = offered.iter().find(|mechanism| mechanism.name() == name) {
        let attempt = authenticate(broker, settings, socket, mechanism, &start_ok.response).await;
        let user =
            attempt.as_ref().map_or("", |(claimed, user)| user.as_ref().map_or(claimed.as_str(), |user| &*user.name));
        broker.stats().login(Protocol::Amqp091, peer.ip(), user, matches!(attempt, Some((_, Ok(_)))));
        match attempt {
            Some((_, Ok(user))) => return Ok((mechanism, user)),
            Some((user, Err(error))) => {
                warn!(%peer, user, mechanism = name, error = error.to_string(), "login refused");
                if client.authentication_failure_close {
                    let text = format!(
                        "Login was refused using authentication mechanism {name}. For details see the broker logfile."
                    );
                    return Err(ProtocolError::new(ReplyCode::AccessRefused, text).on_connection().into());
                }
            }
            None => warn!(%peer, mechanism = name, "client sent an authentication response that cannot be read"),
        }
    } else {
        warn!(%peer, mechanism = name, "client asked for an authentication mechanism that is not offered");
    }
    tokio::time::sleep(settings.auth_failure_delay).await;
    Err(Failed::Login)
}

/// The name that a client claimed, and the result of checking it.
type Attempt = (String, Result<Arc<Principal>, BrokerError>);

/// `None` if the response is malformed.
async fn authenticate(
    broker: &Broker,
    settings: &Settings,
    socket: &Socket,
    mechanism: Mechanism,
    response: &[u8],
) -> Option<Attempt> {
    let client = Client::of(socket);
    let Credentials { user, password } = match mechanism {
        Mechanism::Plain => Credentials::from_plain(response)?,
        Mechanism::AmqPlain => Credentials::from_amqplain(response)?,
        Mechanism::Anonymous => {
            let login = settings.anonymous.as_ref()?;
            Credentials { user: &login.user, password: login.password.as_bytes() }
        }
        Mechanism::External => {
            let certificate = socket.peer_certificate()?;
            let result = broker.authenticate_certificate(&certificate, settings.login_from, client).await;
            return Some((certificate.subject(), result));
        }
    };
    Some((user.to_owned(), broker.authenticate(user, password, client).await))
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

//! Checks a client's credentials, during the handshake and on an open connection.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::access::Principal;
use warren_broker::stats::Protocol;
use warren_connection::{LoginAttempt, Peer, PlainResponse, Transport};
use warren_proto::stream::Code;

use crate::context::Context;
use crate::transport::End;
use crate::{Mechanism, Settings};

/// What a login is checked against.
pub struct Login<'a> {
    pub broker: &'a Broker,
    pub settings: &'a Settings,
    pub transport: &'a mut Transport,
}

impl Login<'_> {
    /// Checks a SASL response and counts the attempt. A failure returns only after `auth_failure_delay`.
    pub async fn attempt(self, mechanism: &str, response: &[u8]) -> Result<Arc<Principal>, End> {
        let checking = authenticate(self.broker, self.settings, self.transport.peer(), mechanism, response);
        let user = self.transport.unless_abandoned(checking).await?;
        let attempt = LoginAttempt {
            protocol: Protocol::Stream,
            claimed: PlainResponse::parse(response).map_or("", |plain| plain.user),
            user: user.as_deref().ok(),
            failure_delay: self.settings.auth_failure_delay,
        };
        attempt.finish(self.broker, self.transport).await;
        user
    }
}

async fn authenticate(
    broker: &Broker,
    settings: &Settings,
    peer: Peer,
    mechanism: &str,
    response: &[u8],
) -> Result<Arc<Principal>, End> {
    let user = match settings.mechanisms.iter().find(|offered| offered.name() == mechanism) {
        None => return Err(refused(Code::SaslMechanismNotSupported, "the mechanism is not offered")),
        Some(Mechanism::Plain) => {
            let PlainResponse { user, password, .. } =
                PlainResponse::parse(response).ok_or_else(|| refused(Code::SaslError, "malformed SASL response"))?;
            broker.access().authenticate(user, password, peer.client()).await
        }
        Some(Mechanism::Anonymous { user, password }) => {
            broker.access().authenticate(user, password.as_bytes(), peer.client()).await
        }
        Some(Mechanism::External(from)) => {
            let certificate =
                peer.certificate().ok_or_else(|| refused(Code::AuthenticationFailure, "no client certificate"))?;
            broker.access().authenticate_certificate(certificate, *from, peer.client()).await
        }
    };
    user.map_err(|error| End::Refused(Code::AuthenticationFailure, error.to_string()))
}

/// Takes a new token on an open connection, or checks other credentials as at the first login.
pub async fn reauthenticate(
    cx: &Context,
    transport: &mut Transport,
    mechanism: &str,
    response: &[u8],
) -> Result<(), End> {
    if mechanism != cx.connection.info.auth_mechanism {
        return Err(refused(Code::SaslCannotChangeMechanism, "a second login cannot change the mechanism"));
    }

    // The name beside a token is not compared, because the user's name comes from the token itself.
    let current = &cx.caller.user;
    let plain = PlainResponse::parse(response);
    if current.has_token() {
        let token = plain.ok_or_else(|| refused(Code::SaslError, "malformed SASL response"))?.password;
        let updated = cx.broker.access().update_secret(current, token, &cx.caller.vhost).await;
        return updated.map_err(|_| refused(Code::AuthenticationFailure, "the new secret is refused"));
    }

    // An internal user's name can be compared at once. Other backends may derive the name from the credentials.
    let other_user = || refused(Code::SaslCannotChangeUsername, "a second login cannot change the user");
    if current.is_internal() && plain.is_some_and(|plain| plain.user != &*current.name) {
        return Err(other_user());
    }
    let login = Login { broker: &cx.broker, settings: &cx.settings, transport };
    let user = login.attempt(mechanism, response).await?;
    if user.name == current.name { Ok(()) } else { Err(other_user()) }
}

fn refused(code: Code, reason: &str) -> End {
    End::Refused(code, reason.to_owned())
}

//! Authentication (section 5.3). It cannot be skipped.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::BytesMut;
use warren_broker::access::{Client, IMPERSONATOR, Principal};
use warren_broker::error::Refusal;
use warren_broker::stats::Protocol;
use warren_broker::{Broker, BrokerError};
use warren_net::Socket;
use warren_proto::amqp10::{
    Binary, Decode, Encoded, FrameKind, SASL_HEADER, SaslChallenge, SaslInit, SaslMechanisms, SaslOutcome,
    SaslResponse, Value, write_sasl_frame,
};

use super::End;
use super::transport::Transport;
use crate::settings::{Mechanism, Settings};

pub struct Login {
    pub user: Arc<Principal>,
    pub mechanism: &'static str,
}

pub async fn authenticate(transport: &mut Transport, broker: &Broker, settings: &Settings) -> Result<Login, End> {
    let certified = transport.socket.peer_certificate().is_some();
    let offered: Vec<_> =
        settings.mechanisms.iter().filter(|m| certified || !matches!(m, Mechanism::External(_))).collect();
    let names = Encoded::symbols(offered.iter().map(|mechanism| mechanism.name()));
    let mut out = BytesMut::from(&SASL_HEADER[..]);
    write_sasl_frame(&mut out, &SaslMechanisms { mechanisms: names.value() });
    transport.write_all(&mut out).await?;

    let frame = transport.read_frame(FrameKind::Sasl, settings.initial_frame_max).await?;
    let mut init = SaslInit::decode(Value::read(&mut &frame[..])?)?;
    let response;
    let is_plain = offered.iter().any(|m| matches!(m, Mechanism::Plain) && m.name() == init.mechanism.0);
    if is_plain && init.initial_response.is_none() {
        // A client may wait for an empty challenge before it sends its credentials (RFC 4422).
        response = challenge(transport, b"", settings).await?;
        init.initial_response = Some(Binary(&response));
    }
    let login = login(&offered, &init, &transport.socket, broker).await;
    let peer = transport.socket.peer_addr();
    let claimed = plain(init.initial_response.unwrap_or_default().0).map_or("", |(_, user, _)| user);
    let user = login.as_ref().map_or(claimed, |login| &*login.user.name);
    broker.stats().login(Protocol::Amqp10, peer.ip(), user, login.is_ok());
    if let Err(error) = &login {
        tracing::warn!(%peer, mechanism = init.mechanism.0, error = error.to_string(), "login refused");
        broker.connections().amqp10_login_failures.fetch_add(1, Relaxed);
        tokio::time::sleep(settings.auth_failure_delay).await;
    }
    write_sasl_frame(&mut out, &SaslOutcome { code: login.is_err().into(), additional_data: None });
    transport.write_all(out).await?;
    login.map_err(|_| End::Closed)
}

/// One round of a mechanism. Returns the client's response.
async fn challenge(transport: &mut Transport, challenge: &[u8], settings: &Settings) -> Result<Vec<u8>, End> {
    let mut out = BytesMut::new();
    write_sasl_frame(&mut out, &SaslChallenge { challenge: Binary(challenge) });
    transport.write_all(out).await?;
    let frame = transport.read_frame(FrameKind::Sasl, settings.initial_frame_max).await?;
    Ok(SaslResponse::decode(Value::read(&mut &frame[..])?)?.response.0.to_vec())
}

async fn login(
    offered: &[&Mechanism],
    init: &SaslInit<'_>,
    socket: &Socket,
    broker: &Broker,
) -> Result<Login, BrokerError> {
    let refused = |text| BrokerError::from(Refusal::Sasl { reason: text });
    let mechanism = offered.iter().find(|mechanism| mechanism.name() == init.mechanism.0);
    let mechanism = mechanism.ok_or_else(|| refused("the mechanism is not offered"))?;
    let user = match mechanism {
        Mechanism::Plain => {
            let credentials = plain(init.initial_response.unwrap_or_default().0);
            let (authzid, name, password) = credentials.ok_or_else(|| refused("malformed response"))?;
            let user = broker.authenticate(name, password, Client::of(socket)).await?;
            // The tag lends another user's name, never that user's permissions.
            if !(authzid.is_empty() || authzid == name.as_bytes() || user.has_tag(IMPERSONATOR)) {
                return Err(refused("authzid names another user, which needs the tag 'impersonator'"));
            }
            user
        }
        Mechanism::Anonymous { user, password } => {
            broker.authenticate(user, password.as_bytes(), Client::of(socket)).await?
        }
        Mechanism::External(from) => {
            let certificate = socket.peer_certificate().ok_or_else(|| refused("no client certificate"))?;
            broker.authenticate_certificate(&certificate, *from, Client::of(socket)).await?
        }
    };
    Ok(Login { user, mechanism: mechanism.name() })
}

/// Reads `[authzid] NUL user NUL password` (RFC 4616).
fn plain(response: &[u8]) -> Option<(&[u8], &str, &[u8])> {
    let mut parts = response.splitn(3, |byte| *byte == 0);
    let (authzid, user, password) = (parts.next()?, parts.next()?, parts.next()?);
    Some((authzid, std::str::from_utf8(user).ok()?, password))
}

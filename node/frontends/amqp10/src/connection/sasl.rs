//! Authentication (section 5.3). It cannot be skipped.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use warren_broker::access::{IMPERSONATOR, Principal};
use warren_broker::error::Refusal;
use warren_broker::stats::Protocol;
use warren_broker::{Broker, BrokerError};
use warren_connection::{LoginAttempt, Peer, PlainResponse, Transport};
use warren_proto::amqp10::{
    Binary, Decode, Encoded, FrameKind, SASL_HEADER, SaslChallenge, SaslInit, SaslMechanisms, SaslOutcome,
    SaslResponse, Value, write_sasl_frame,
};
use warren_proto::egress::FrameSink;

use super::End;
use super::transport::{flush, read_frame};
use crate::settings::{Mechanism, Settings};

pub struct Login {
    pub user: Arc<Principal>,
    pub mechanism: &'static str,
}

pub async fn authenticate(transport: &mut Transport, broker: &Broker, settings: &Settings) -> Result<Login, End> {
    let peer = transport.peer();
    let certified = peer.certificate().is_some();
    let offered: Vec<_> =
        settings.mechanisms.iter().filter(|m| certified || !matches!(m, Mechanism::External(_))).collect();
    let names = Encoded::symbols(offered.iter().map(|mechanism| mechanism.name()));
    transport.output.buffer().extend_from_slice(&SASL_HEADER);
    write_sasl_frame(transport.output.buffer(), &SaslMechanisms { mechanisms: names.value() });
    flush(transport).await?;

    let frame = read_frame(transport, FrameKind::Sasl, settings.initial_frame_max).await?;
    let mut init = SaslInit::decode(Value::read(&mut &frame[..])?)?;
    let response;
    let is_plain = offered.iter().any(|m| matches!(m, Mechanism::Plain) && m.name() == init.mechanism.0);
    if is_plain && init.initial_response.is_none() {
        // A client may wait for an empty challenge before it sends its credentials (RFC 4422).
        response = challenge(transport, b"", settings).await?;
        init.initial_response = Some(Binary(&response));
    }
    let login = transport.unless_abandoned(login(&offered, &init, &peer, broker)).await.map_err(End::Lost)?;
    if let Err(error) = &login {
        tracing::error!(peer = %peer.address, mechanism = init.mechanism.0, error = error.to_string(), "login refused");
        broker.stats().totals::<crate::metrics::Totals>().login_failures.fetch_add(1, Relaxed);
    }
    let attempt = LoginAttempt {
        protocol: Protocol::Amqp10,
        claimed: PlainResponse::parse(init.initial_response.unwrap_or_default().0).map_or("", |plain| plain.user),
        user: login.as_ref().ok().map(|login| &*login.user),
        failure_delay: settings.auth_failure_delay,
    };
    attempt.finish(broker, transport).await;
    write_sasl_frame(transport.output.buffer(), &SaslOutcome { code: login.is_err().into(), additional_data: None });
    flush(transport).await?;
    login.map_err(|_| End::Closed)
}

/// One round of a mechanism. Returns the client's response.
async fn challenge(transport: &mut Transport, challenge: &[u8], settings: &Settings) -> Result<Vec<u8>, End> {
    write_sasl_frame(transport.output.buffer(), &SaslChallenge { challenge: Binary(challenge) });
    flush(transport).await?;
    let frame = read_frame(transport, FrameKind::Sasl, settings.initial_frame_max).await?;
    Ok(SaslResponse::decode(Value::read(&mut &frame[..])?)?.response.0.to_vec())
}

async fn login(
    offered: &[&Mechanism],
    init: &SaslInit<'_>,
    peer: &Peer,
    broker: &Broker,
) -> Result<Login, BrokerError> {
    let refused = |text| BrokerError::from(Refusal::Sasl { reason: text });
    let mechanism = offered.iter().find(|mechanism| mechanism.name() == init.mechanism.0);
    let mechanism = mechanism.ok_or_else(|| refused("the mechanism is not offered"))?;

    let user = match mechanism {
        Mechanism::Plain => {
            let credentials = PlainResponse::parse(init.initial_response.unwrap_or_default().0);
            let PlainResponse { authzid, user: name, password } =
                credentials.ok_or_else(|| refused("malformed response"))?;
            let user = broker.access().authenticate(name, password, peer.client()).await?;
            // A user with the tag `impersonator` may name another user as `authzid`, but keeps its own permissions.
            if !(authzid.is_empty() || authzid == name.as_bytes() || user.has_tag(IMPERSONATOR)) {
                return Err(refused("authzid names another user, which needs the tag 'impersonator'"));
            }
            user
        }
        Mechanism::Anonymous { user, password } => {
            broker.access().authenticate(user, password.as_bytes(), peer.client()).await?
        }
        Mechanism::External(from) => {
            let certificate = peer.certificate().ok_or_else(|| refused("no client certificate"))?;
            broker.access().authenticate_certificate(certificate, *from, peer.client()).await?
        }
    };
    Ok(Login { user, mechanism: mechanism.name() })
}

//! Reads deferral tokens, by which a consumer claims the messages that it has requeued with a delivery time.

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::amqp10::{Map, Performative, Value};
use warren_proto::message::directives::{DEFERRAL_TOKEN, MAX_TOKEN_BYTES, deferral_digest};

use super::outgoing::consumer_tag;
use super::{Link, Session};
use crate::fault::Fault;
use crate::terminus::Origin;

/// The name of the link's capability, and of the `flow` property that lists the claimed tokens.
pub const DEFERRAL_TOKENS: &str = "rabbitmq:deferral-tokens";

/// The most tokens in one `flow`, and in all that precede the link's `attach` reply. It is RabbitMQ's limit.
const MAX_TOKENS: usize = 256;
/// The machine version that gave quorum queues their claims.
const MACHINE_VERSION: u16 = 9;

/// What a queue knows of a token.
pub type Digest = [u8; 16];

/// Fails unless the value is a valid token.
fn digest(token: Value<'_>) -> Result<Digest, Fault> {
    let digest = if let Value::String(text) = token { deferral_digest(text) } else { None };
    digest.ok_or_else(|| Fault::invalid(format!("a deferral token is a string of at most {MAX_TOKEN_BYTES} bytes")))
}

/// The tokens of a claim. Besides an array, this takes a list or one string, which some clients cannot tell from it.
fn digests(tokens: Value<'_>) -> Result<Vec<Digest>, Fault> {
    // One token beyond the limit is enough for the caller to refuse the claim.
    match tokens {
        Value::List(list) => list.iter().take(MAX_TOKENS + 1).map(digest).collect(),
        other => other.multiple().take(MAX_TOKENS + 1).map(digest).collect(),
    }
}

impl Session {
    /// Whether a queue's consumers can claim deferred messages.
    pub(super) fn offers_deferral(&self, queue: &QueueTarget) -> bool {
        queue.kind == QueueKind::Quorum && self.cx.broker.supported_version(&queue.record()) >= MACHINE_VERSION
    }

    /// Refuses an invalid token among the annotations of an outcome, if a link of the session offers deferral. For any
    /// other session the token is an ordinary annotation, which may have any value.
    pub(super) fn check_token(&self, annotations: Map<'_>) -> Result<(), Fault> {
        let Some(Err(fault)) = annotations.get(DEFERRAL_TOKEN).map(digest) else { return Ok(()) };
        let can_defer = |link: &Link| {
            let Link::Outgoing(link) = link else { return false };
            matches!(&link.origin, Origin::Queue(queue) if self.offers_deferral(queue))
        };
        if self.links.values().any(can_defer) { Err(fault) } else { Ok(()) }
    }

    /// Claims the tokens in the properties of a link's `flow`.
    pub(super) fn claim_deferred(&mut self, handle: u32, properties: Map<'_>) -> Result<(), Fault> {
        let Some(tokens) = properties.get(DEFERRAL_TOKENS) else { return Ok(()) };
        let too_many = || Fault::invalid(format!("a link can claim at most {MAX_TOKENS} deferral tokens at once"));

        match self.links.get_mut(&handle) {
            Some(Link::Attaching(link)) => {
                link.tokens.extend(digests(tokens)?);
                if link.tokens.len() > MAX_TOKENS { Err(too_many()) } else { Ok(()) }
            }
            Some(Link::Outgoing(_)) => {
                let tokens = digests(tokens)?;
                if tokens.len() > MAX_TOKENS {
                    return Err(too_many());
                }
                self.claim(handle, tokens);
                Ok(())
            }
            Some(Link::Incoming(_) | Link::Detached { .. }) | None => Ok(()),
        }
    }

    /// Passes a claim on to the link's queue. Only a quorum queue has deferred messages, so any other link knows none of
    /// the tokens.
    pub(super) fn claim(&mut self, handle: u32, tokens: Vec<Digest>) {
        let Some(Link::Outgoing(link)) = self.links.get(&handle) else { return };
        let Origin::Queue(queue) = &link.origin else { return };
        if tokens.is_empty() || queue.kind != QueueKind::Quorum || self.browsers.contains_key(&handle) {
            return;
        }

        self.queues.claim(&consumer_tag(handle), tokens);
    }

    /// Whether the session has to hear from its queues before it gets another claim.
    pub fn has_too_many_claims(&self) -> bool {
        self.queues.has_too_many_claims()
    }

    /// Whether this frame, which the session has just handled, may be a claim after which the client has to wait.
    #[inline]
    pub fn is_held_by_claims(&self, performative: &Performative<'_>) -> bool {
        matches!(performative, Performative::Flow(flow) if !flow.properties.is_empty()) && self.has_too_many_claims()
    }
}

//! Direct reply-to: replies that go straight to a session, without a declared queue.
//!
//! An address holds a session's identity and a secret. A publish to it, on any node, becomes an event for that session;
//! the secret proves that the current reply consumer issued the address. A late reply is dropped.
//!
//! The secret ends in a digest of the session's virtual host, so the publisher's node can recognise an address from
//! another virtual host. If a publisher replaces the digest, the secret no longer matches.
//!
//! An address behaves like an exclusive, transient queue: `flow` brings replies to the requester's node, and `queue`
//! keeps those that the requester has not read.

pub(crate) mod flow;
mod queue;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut, Bytes, BytesMut};
use sha2::{Digest, Sha256};
use warren_error::{BrokerError, Failure};
use warren_proto::ids::{GroupId, NodeId, SessionRef};

use self::queue::ReplyQueue;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::queue_rpc::registry::Sessions;
use crate::queue_rpc::router::QueueRouter;

/// The pseudo-queue, and the prefix of every address.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// The group of events that carry direct replies. No queue has this id.
pub const NO_QUEUE: GroupId = GroupId(0);
const SECRET: usize = 16;
/// The random bytes of the secret.
const NONCE: usize = 12;

/// Where a direct reply goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyAddress {
    /// The session that consumes the replies.
    pub session: SessionRef,
    secret: Bytes,
}

impl ReplyAddress {
    /// A new, unguessable address of `session`, which is in `vhost`. Fails if the system has no random numbers.
    pub fn generate(session: SessionRef, vhost: &str) -> Result<Self, BrokerError> {
        let mut nonce = [0; NONCE];
        warren_env::random::fill(&mut nonce)
            .map_err(|e| BrokerError::from(Failure::NoRandomNumbers { cause: e.to_string() }))?;
        Ok(ReplyAddress { session, secret: Bytes::copy_from_slice(&secret(&nonce, vhost)) })
    }

    /// Whether it was generated for this virtual host.
    pub fn is_in(&self, vhost: &str) -> bool {
        self.secret.first_chunk().is_some_and(|nonce| self.has_secret(&secret(nonce, vhost)))
    }

    /// The address as a routing key for the default exchange.
    pub fn encode(&self) -> String {
        let mut opaque = BytesMut::with_capacity(24 + SECRET);
        opaque.put_u64(self.session.node.0);
        opaque.put_u64(self.session.incarnation);
        opaque.put_u64(self.session.id);
        opaque.extend_from_slice(&self.secret);
        format!("{REPLY_TO}.{}", URL_SAFE_NO_PAD.encode(opaque))
    }

    /// Reads an address; `None` for every other name. Names from clients go through `Broker::reply_address`.
    pub fn decode(name: &[u8]) -> Option<Self> {
        let opaque = name.strip_prefix(REPLY_TO.as_bytes())?.strip_prefix(b".")?;
        let opaque = URL_SAFE_NO_PAD.decode(opaque).ok()?;
        let number = |at: usize| opaque.get(at..at + 8).and_then(|b| b.try_into().ok()).map(u64::from_be_bytes);
        let session = SessionRef { node: NodeId(number(0)?), incarnation: number(8)?, id: number(16)? };
        let secret = opaque.get(24..).filter(|secret| secret.len() == SECRET)?;
        Some(ReplyAddress { session, secret: Bytes::copy_from_slice(secret) })
    }

    /// Whether a reply that arrived with this consumer tag was sent to this address.
    pub fn has_secret(&self, tag: &[u8]) -> bool {
        self.secret == tag
    }

    /// Whether a consumer on this node takes the replies to this address.
    pub fn has_consumer(&self, sessions: &Sessions) -> bool {
        sessions.contains(self.session) && sessions.reply_flow.queue(self.session.id, &self.secret).is_some()
    }

    /// Whether the consumer may still exist: certain for this node, a guess for others.
    pub fn may_be_alive(&self, router: &QueueRouter) -> bool {
        if self.session.node == router.me() {
            return self.has_consumer(router.sessions());
        }
        !router.queue_transport().is_gone(self.session.node)
    }

    /// Sends a reply. If the requester's node is suspected, the transport keeps the reply until that node is back or
    /// gone.
    pub fn send(&self, message: &QueuedMessage, router: &QueueRouter) {
        let reply = [&message.head[..], &message.body].concat().into();
        router.queue_transport().send_reply(self.session, &self.secret, reply);
    }
}

/// The address of a session's one consumer of direct replies. The address ceases to exist when this is dropped.
pub struct IssuedAddress {
    address: ReplyAddress,
    queue: Arc<ReplyQueue>,
    sessions: Arc<Sessions>,
}

impl IssuedAddress {
    /// Issues a [new address](ReplyAddress::generate) for a session of this node.
    pub fn new(sessions: &Arc<Sessions>, session: SessionRef, vhost: &str) -> Result<Self, BrokerError> {
        let address = ReplyAddress::generate(session, vhost)?;
        let events = sessions.sender_of(session.id).expect("a session is registered while its owner has it");
        let queue = ReplyQueue::new(sessions, session, events, vhost, address.secret.clone());
        let replaced = sessions.reply_flow.queues.lock().insert(session.id, Arc::clone(&queue));
        debug_assert!(replaced.is_none(), "a session has two consumers of direct replies");
        Ok(IssuedAddress { address, queue, sessions: Arc::clone(sessions) })
    }

    /// Makes replies wait for credit: the session gets at most `limit` replies, counted from its first one.
    pub fn set_limit(&self, limit: u64) {
        self.queue.set_limit(limit);
    }

    /// Takes back the remaining credit if the session has `delivered` every reply so far. Returns whether it did.
    pub fn drain(&self, delivered: u64) -> bool {
        self.queue.drain(delivered)
    }
}

impl std::ops::Deref for IssuedAddress {
    type Target = ReplyAddress;

    fn deref(&self) -> &ReplyAddress {
        &self.address
    }
}

impl std::fmt::Debug for IssuedAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IssuedAddress").field("session", &self.address.session).finish_non_exhaustive()
    }
}

impl Drop for IssuedAddress {
    fn drop(&mut self) {
        self.sessions.reply_flow.queues.lock().remove(&self.address.session.id);
        self.queue.close();
    }
}

fn secret(nonce: &[u8; NONCE], vhost: &str) -> [u8; SECRET] {
    let mut secret = [0; SECRET];
    secret[..NONCE].copy_from_slice(nonce);
    secret[NONCE..].copy_from_slice(&Sha256::new_with_prefix(nonce).chain_update(vhost).finalize()[..SECRET - NONCE]);
    secret
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_ends_with_its_consumer_although_its_session_goes_on() {
        let sessions = Arc::new(Sessions::new(NodeId(1), 1));
        let (sender, _events) = Sessions::channel(Arc::new(crate::queue_rpc::registry::NoLog));
        let session = sessions.register(sender);

        let first = IssuedAddress::new(&sessions, session, "/").unwrap();
        let cancelled = ReplyAddress::clone(&first);
        assert!(cancelled.has_consumer(&sessions));
        drop(first);
        assert!(!cancelled.has_consumer(&sessions));

        let second = IssuedAddress::new(&sessions, session, "/").unwrap();
        assert!(second.has_consumer(&sessions) && !cancelled.has_consumer(&sessions));
    }

    #[test]
    fn an_address_reads_back_and_other_names_are_none() {
        let address = ReplyAddress {
            session: SessionRef { node: NodeId(u64::MAX), incarnation: 7, id: 9 },
            secret: Bytes::from_static(&[5; SECRET]),
        };
        let name = address.encode();
        assert!(name.len() <= 255);
        assert_eq!(ReplyAddress::decode(name.as_bytes()), Some(address));
        for other in [REPLY_TO, "amq.rabbitmq.reply-to.", "amq.rabbitmq.reply-to.x", "orders", &name[..name.len() - 4]]
        {
            assert_eq!(ReplyAddress::decode(other.as_bytes()), None, "{other}");
        }
    }
}

//! Publishing: the checks of `basic.publish` in their order, routing, and what cannot be routed.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;
use warren_broker::direct_reply::REPLY_TO;
use warren_broker::{Attributes, PublishOptions, Publisher, QueuedMessage, Route};
use warren_proto::amqp091::{
    BasicPublish, Content, ContentHeader, Egress, Frame, FrameSink, OutgoingContent, PUT_EXCHANGE, PropertiesRef,
    Property, ProtocolError, RawPublish, ReplyCode, TableRef, WholePublish, write_raw_return,
};
use warren_proto::message::{DeliveryCounts, Format, KeysHeader, Message, keys_in, parse_expiration};

use super::confirms::write_confirms;
use super::publish_cache::{CachedPublish, Variant};
use super::watched_headers::WatchedHeaders;
use super::{Channel, Context, MethodReply, Step};
use crate::errors::from_broker;

/// A publish whose content is on its way.
#[derive(Debug)]
pub struct Pending {
    payload: Bytes,
    /// The method is identical to that of the cached publish.
    repeats: bool,
}

impl Channel {
    /// Handles the method frame of a publish whose content frames follow separately.
    pub(super) fn begin_publish(&mut self, payload: Bytes) -> Result<(), ProtocolError> {
        let repeats = self.check_method(&payload)?;
        self.assembly.begin(Pending { payload, repeats }, BasicPublish::IDS);
        Ok(())
    }

    /// Returns whether the method is that of a cached publish.
    #[inline]
    fn check_method(&mut self, payload: &[u8]) -> Result<bool, ProtocolError> {
        let repeats = self.cache.select(payload);
        if !repeats && RawPublish::decode(payload)?.immediate {
            let error = ProtocolError::new(ReplyCode::NotImplemented, "immediate=true");
            return Err(error.in_method(BasicPublish::IDS));
        }
        Ok(repeats)
    }

    /// Handles a publish whose frames arrived together. It applies the same checks as the frame-by-frame path.
    #[inline]
    pub fn publish_whole(
        &mut self,
        content: WholePublish<'_>,
        context: &Context,
        arena: &mut BytesMut,
    ) -> Result<(), ProtocolError> {
        self.assembly.expect_method()?;
        let repeats = self.check_method(content.method)?;
        if !self.cache.knows(content.properties) {
            PropertiesRef::parse(content.properties)?;
        }
        check_size(content.body.len() as u64, context)?;
        self.publish(content, repeats, arena)?;
        self.check_dropped()
    }

    /// Takes a publish whose last frame has arrived.
    pub(super) fn publish_assembled(
        &mut self,
        content: Content<Pending>,
        arena: &mut BytesMut,
    ) -> Result<(), ProtocolError> {
        let Content { method, properties, body } = content;
        self.publish(WholePublish { method: &method.payload, properties: &properties, body }, method.repeats, arena)?;
        self.check_dropped()
    }

    /// Fails if the broker has given up a publish without a confirm, since only a close can tell the client.
    #[inline]
    pub(super) fn check_dropped(&mut self) -> Result<(), ProtocolError> {
        let Some(dropped) = self.session.take_dropped() else { return Ok(()) };
        Err(refused(dropped.to_string()).in_method(BasicPublish::IDS))
    }

    /// Whether the message whose body is arriving would go to a paused queue. Errors are left for when it is complete.
    pub fn is_publishing_to_paused_queue(&mut self, context: &Context) -> bool {
        let Some((method, properties)) = self.assembly.awaiting_body() else { return false };
        let route = foresee_route(&mut self.publisher, method, properties);
        route.is_some_and(|route| route.queues.iter().any(|queue| context.broker.router().holds_up_publishers(queue)))
    }

    /// The route of the publish that a content header continues. Errors are left for when the frame is handled.
    pub fn route_of_header(&mut self, header: &Frame) -> Option<Route> {
        let header = ContentHeader::decode_after(header.payload.clone(), |_| false).ok()?;
        foresee_route(&mut self.publisher, self.assembly.awaiting_header()?, &header.properties)
    }

    /// Checks, routes and hands over a message. Confirms and requests to queues follow at the batch's end.
    #[inline]
    fn publish(&mut self, content: WholePublish<'_>, repeats: bool, arena: &mut BytesMut) -> Result<(), ProtocolError> {
        if repeats && let Some((last, variant)) = self.cache.hit(content.properties, &self.publisher) {
            let message =
                QueuedMessage { head: variant.head.clone(), body: content.body, attributes: variant.attributes };
            let options = PublishOptions { token: self.session.next_token(), mandatory: last.mandatory };
            return self.session.submit(&last.route, message, options).map_err(from_broker);
        }
        if self.publisher.has_backend() {
            return self.publish_or_keep(content, repeats, arena);
        }
        self.publish_uncached(content, repeats, arena)
    }

    /// Publishes a message. If an authorisation backend has to be asked first, this keeps the message and returns an
    /// error. The connection calls [`undecided_step`](Self::undecided_step) only after an error, so other publishes pay
    /// nothing for the check.
    fn publish_or_keep(
        &mut self,
        content: WholePublish<'_>,
        repeats: bool,
        arena: &mut BytesMut,
    ) -> Result<(), ProtocolError> {
        let WholePublish { method, properties, body } = content;
        let published = self.publish_uncached(WholePublish { method, properties, body: body.clone() }, repeats, arena);
        if published.is_err() && self.publisher.awaits_backend() {
            let method = Bytes::copy_from_slice(method);
            let properties = Bytes::copy_from_slice(properties);
            self.undecided = Some(Box::new(Content { method, properties, body }));
        }
        published
    }

    /// The step that resumes a publish which is waiting for an authorisation backend, if there is such a publish.
    pub fn undecided_step(&self) -> Option<Step> {
        self.undecided.as_ref().map(|_| Step::Slow(BasicPublish::default().into()))
    }

    /// Bytes of the publish that waits for a backend, or 0 if there is none.
    pub fn undecided_bytes(&self) -> usize {
        self.undecided.as_ref().map_or(0, |kept| kept.method.len() + kept.properties.len() + kept.body.len())
    }

    /// Waits for the backend, and handles the publish that was kept.
    pub(super) async fn publish_undecided(&mut self) -> Result<MethodReply, ProtocolError> {
        let mut published = Ok(());
        while let Some(kept) = self.undecided.take() {
            self.publisher.ask_backend().await;
            let content = WholePublish { method: &kept.method, properties: &kept.properties, body: kept.body.clone() };
            published = self.publish_or_keep(content, false, &mut BytesMut::new());
        }
        published.map(|()| MethodReply::Silence)
    }

    fn publish_uncached(
        &mut self,
        content: WholePublish<'_>,
        repeats: bool,
        arena: &mut BytesMut,
    ) -> Result<(), ProtocolError> {
        let publish = RawPublish::decode(content.method)?;
        let properties = PropertiesRef::locate(content.properties)?;
        if publish.exchange == PUT_EXCHANGE {
            return self.put(&String::from_utf8_lossy(publish.routing_key), &properties, content.body, arena);
        }

        let headers = properties.headers();
        let mut keys: SmallVec<&[u8], 4> = SmallVec::from(&[publish.routing_key]);
        let has_bcc = more_keys(properties, headers, &mut keys)?;
        let watched = WatchedHeaders::new(&properties);
        // With headers, reuse a route only if it has one key and the publisher notices revoked permissions. Reuse skips
        // the check of topic permissions, and an HTTP or LDAP backend reveals a revocation only when it is asked again.
        let may_share = headers.is_none() || keys.len() == 1 && self.publisher.notices_revocations();

        // A publish that differs from the cached one only in properties that routing did not read takes the same route.
        let route = match self.cache.last() {
            Some(last) if repeats && may_share && last.by_key && self.publisher.may_reuse(&last.route) => {
                last.route.clone()
            }
            _ => self.publisher.route(publish.exchange, &keys, Some(&watched)).map_err(from_broker)?,
        };
        let by_key = may_share && !watched.were_read();

        let ttl_ms = properties.lossy(Property::Expiration).as_deref().map(expiry).transpose()?;
        let attributes = Attributes { delivery_count: 0, priority: properties.priority(), ttl_ms };
        if let Some(claimed) = properties.bytes(Property::UserId) {
            self.publisher.check_user_id(claimed).map_err(from_broker)?;
        }

        let block = self.stored_properties(&properties)?;
        let key = publish.routing_key;
        let message =
            Message::published(Format::Annotated, arena, publish.exchange, key, &block, has_bcc, content.body);

        // The reply address changes with the reply consumer, so a head that holds it is not cached.
        if properties.reply_to() != Some(REPLY_TO) && route.repeatable && self.cache.missed() {
            let variant = Variant {
                block: Bytes::copy_from_slice(content.properties),
                head: Bytes::copy_from_slice(message.head()),
                attributes,
            };
            self.cache.insert(CachedPublish {
                payload: Bytes::copy_from_slice(content.method),
                variants: SmallVec::from([variant]),
                at: 0,
                route: route.clone(),
                mandatory: publish.mandatory,
                by_key,
            });
        }

        let (head, body) = message.into_parts();
        let message = QueuedMessage { head, body, attributes };
        let options = PublishOptions { token: self.session.next_token(), mandatory: publish.mandatory };
        self.session.submit(&route, message, options).map_err(from_broker)
    }

    /// Writes the outcomes of publishes. A returned message is also confirmed, after its `basic.return`.
    pub(super) fn write_outcomes(&mut self, context: &Context, egress: &mut Egress) {
        let Some(mut resolved) = self.session.take_confirms() else { return };
        if !resolved.unroutable.is_empty() {
            for unroutable in resolved.unroutable {
                self.write_returned(unroutable.container, context, egress);
                resolved.acks.extend(unroutable.token);
            }
            resolved.acks.sort_unstable();
        }
        let lowest_unresolved = resolved.oldest_unresolved.unwrap_or(u64::MAX);
        write_confirms(egress.buffer(), self.number, &resolved.acks, &resolved.nacks, lowest_unresolved);
    }

    fn write_returned(&self, container: Bytes, context: &Context, egress: &mut Egress) {
        let message = match Message::parse(container) {
            Ok(message) => message,
            Err(error) => return tracing::error!(%error, "failed to return an unroutable message"),
        };
        let counts = DeliveryCounts { acquired: 0, failed: None };
        let content = OutgoingContent {
            channel: self.number,
            frame_max: context.frame_max,
            properties: |out: &mut BytesMut| message.write_delivered_properties(counts, out),
            body: message.body(),
        };
        write_raw_return(egress, message.exchange(), message.routing_key(), content);
    }

    /// The property block to store: as it was sent, but with the real address of direct replies.
    fn stored_properties<'a>(&self, properties: &PropertiesRef<'a>) -> Result<Cow<'a, [u8]>, ProtocolError> {
        let block = properties.block();
        if properties.reply_to() != Some(REPLY_TO) {
            return Ok(Cow::Borrowed(block));
        }
        let address = self.reply_address().ok_or_else(|| refused("fast reply consumer does not exist"))?;
        let mut rewritten = BytesMut::with_capacity(block.len() + address.len());
        properties.write_with_text(Property::ReplyTo, address, &mut rewritten);
        Ok(Cow::Owned(rewritten.into()))
    }
}

/// The route that a publish would take now, unless it would fail or has to wait for an authorisation backend.
fn foresee_route(publisher: &mut Publisher, method: &Pending, properties: &[u8]) -> Option<Route> {
    let publish = RawPublish::decode(&method.payload).ok()?;
    let properties = PropertiesRef::locate(properties).ok()?;
    let mut keys: SmallVec<&[u8], 4> = SmallVec::from(&[publish.routing_key]);
    more_keys(properties, properties.headers(), &mut keys).ok()?;
    publisher.route(publish.exchange, &keys, Some(&properties)).ok()
}

#[inline]
pub(super) fn check_size(size: u64, context: &Context) -> Result<(), ProtocolError> {
    let largest = context.settings.max_message_size;
    if size > largest {
        let error = refused(format!("message size {size} is larger than configured max size {largest}"));
        return Err(error.in_method(BasicPublish::IDS));
    }
    Ok(())
}

fn refused(text: impl Into<Cow<'static, str>>) -> ProtocolError {
    ProtocolError::new(ReplyCode::PreconditionFailed, text)
}

/// The message's time to live, in ms.
fn expiry(expiration: &str) -> Result<u64, ProtocolError> {
    parse_expiration(expiration).map_err(|e| refused(format!("invalid expiration '{expiration}': {e}")))
}

/// Adds the routing keys in `CC` and `BCC`. Returns whether there is a `BCC` header, which consumers must not see.
fn more_keys<'a>(
    properties: PropertiesRef<'a>,
    headers: Option<TableRef<'a>>,
    keys: &mut SmallVec<&'a [u8], 4>,
) -> Result<bool, ProtocolError> {
    // Nearly every message has neither a `CC` nor a `BCC` header, so look for both in one pass first.
    let names_keys =
        |name: &[u8]| name == KeysHeader::Cc.name().as_bytes() || name == KeysHeader::Bcc.name().as_bytes();
    let has_keys = |headers: &TableRef<'_>| headers.fields().map_while(Result::ok).any(|(name, _)| names_keys(name));
    let Some(headers) = headers.filter(has_keys) else {
        return Ok(false);
    };

    for header in [KeysHeader::Cc, KeysHeader::Bcc] {
        keys.extend(keys_in(properties, header).map_err(|e| refused(e.to_string()))?);
    }
    Ok(headers.get(KeysHeader::Bcc.name()).is_some())
}

#[cfg(test)]
mod tests {
    use warren_proto::amqp091::{FieldTable, FieldValue, Properties};

    use super::*;

    fn with_headers(headers: FieldTable) -> Bytes {
        Properties { headers: Some(headers), ..Properties::default() }.to_bytes()
    }

    fn array(keys: &[&str]) -> FieldValue {
        FieldValue::Array(keys.iter().map(|key| (*key).into()).collect())
    }

    fn keys_of(block: &Bytes) -> Result<(Vec<Vec<u8>>, bool), ProtocolError> {
        let properties = PropertiesRef::parse(block)?;
        let mut keys: SmallVec<&[u8], 4> = SmallVec::from(&[b"k".as_slice()]);
        let has_bcc = more_keys(properties, properties.headers(), &mut keys)?;
        Ok((keys.iter().map(|key| key.to_vec()).collect(), has_bcc))
    }

    #[test]
    fn a_message_goes_to_its_key_and_those_of_cc_and_bcc() {
        let block = with_headers(FieldTable::new().with("CC", array(&["a", "b"])).with("BCC", array(&["c"])));
        let (keys, has_bcc) = keys_of(&block).expect("keys");
        assert_eq!(keys, [b"k", b"a", b"b", b"c"]);
        assert!(has_bcc);
        let block = with_headers(FieldTable::new().with("CC", array(&["a", "b"])));
        let (keys, has_bcc) = keys_of(&block).expect("keys");
        assert_eq!(keys, [b"k", b"a", b"b"]);
        assert!(!has_bcc);
    }

    #[test]
    fn expiration_is_a_number_of_milliseconds_in_text() {
        assert_eq!(expiry("60000").ok(), Some(60_000));
        assert_eq!(expiry("+5").ok(), Some(5));
        assert_eq!(expiry("0").ok(), Some(0));
        let error = expiry("10ms").expect_err("refused");
        assert_eq!(error.code, ReplyCode::PreconditionFailed);
        assert!(error.explanation.contains("not an integer"), "{error}");
    }

    #[test]
    fn cc_and_bcc_must_be_arrays() {
        for name in ["CC", "BCC"] {
            let block = with_headers(FieldTable::new().with(name, "a"));
            let error = keys_of(&block).expect_err("not an array");
            assert_eq!(error.code, ReplyCode::PreconditionFailed);
        }
    }
}

//! Starting and ending consumers, and taking single messages.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use warren_broker::ConsumerSpec;
use warren_broker::direct_reply::REPLY_TO;
use warren_proto::amqp091::{
    BasicCancel, BasicConsume, BasicConsumeOk, BasicGet, BasicGetEmpty, Egress, FieldTable, ProtocolError, ReplyCode,
    ShortStr,
};

use super::{Channel, Context, MethodReply};
use crate::errors::from_broker;

/// Arguments that only streams take.
const STREAM_ARGUMENTS: [&str; 3] = ["x-stream-offset", "x-stream-filter", "x-stream-match-unfiltered"];

/// How long a consumer may hold a message, in ms.
const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";

impl Channel {
    /// Runs `basic.consume`.
    pub(super) async fn consume(
        &mut self,
        consume: BasicConsume,
        context: &Context,
    ) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&consume.queue)?;
        if let Some(limit) = context.settings.consumer_max_per_channel
            && self.session.consumer_count() >= limit as usize
        {
            let text = format!("reached maximum ({limit}) of consumers per channel");
            return Err(ProtocolError::new(ReplyCode::NotAllowed, text));
        }

        let tag = match consume.consumer_tag.is_empty() {
            true => generated_tag()?,
            false => consume.consumer_tag.detached(),
        };
        if self.session.has_consumer(tag.as_bytes()) || self.is_reply_consumer(tag.as_bytes()) {
            let text = format!("attempt to reuse consumer tag '{tag}'");
            return Err(ProtocolError::new(ReplyCode::NotAllowed, text));
        }
        let started = match consume.nowait {
            true => MethodReply::Silence,
            false => MethodReply::Method(BasicConsumeOk { consumer_tag: tag.clone() }.into()),
        };

        // Direct replies pass through no queue, so none of the checks below applies.
        if &*queue == REPLY_TO {
            self.consume_replies(tag, consume.no_ack, &context.broker, &context.caller.vhost)?;
            return Ok(started);
        }

        let priority = priority(&consume.arguments)?;
        let timeout_ms = timeout(&consume.arguments);
        let target = context.broker.topology().queue_to_read(&context.caller, &queue).await.map_err(from_broker)?;
        if target.kind != warren_metastore::records::QueueKind::Stream {
            refuse_stream_arguments(&consume.arguments)?;
        }

        let spec = ConsumerSpec {
            tag: tag.into_bytes(),
            no_ack: consume.no_ack,
            exclusive: consume.exclusive,
            prefetch: self.prefetch,
            priority,
            arguments: consume.arguments.to_bytes(),
            user: context.caller.user.name.to_string(),
            timeout_ms,
        };
        self.session.consume(&target, spec).await.map_err(from_broker)?;
        Ok(started)
    }

    /// Cancels the consumers whose queues the user may no longer read. A client that does not understand `basic.cancel`
    /// gets a channel error instead.
    pub fn revoke_consumers(&mut self, context: &Context, egress: &mut Egress) -> Result<(), ProtocolError> {
        let user = &context.caller.user;
        let refused = self.session.consumed().filter_map(|(tag, queue)| {
            let error = context.broker.access().recheck_queue(user, queue).err()?;
            Some((ShortStr::from_raw(tag.clone()).ok()?, error))
        });

        for (consumer_tag, error) in refused.collect::<Vec<_>>() {
            if !context.cancel_notify {
                return Err(from_broker(error));
            }
            tracing::warn!(consumer = consumer_tag.as_str(), reason = error.to_string(), "consumer cancelled");
            self.session.unsubscribe(consumer_tag.as_bytes());
            self.reply(BasicCancel { consumer_tag, nowait: true }.into(), context, egress);
        }
        Ok(())
    }

    /// Whether the channel has a consumer or an unsettled delivery.
    pub fn is_consuming(&self) -> bool {
        self.session.is_consuming()
    }

    /// Cancels the consumers, and requeues the deliveries whose tags are above `last_kept`. Returns false if a single
    /// active consumer has to stay until the channel closes.
    pub fn release_consumers(&mut self, last_kept: u64) -> bool {
        self.session.release_consumers(last_kept);
        self.session.consumer_count() == 0
    }

    /// Runs `basic.get`.
    pub(super) async fn get(&mut self, get: BasicGet, context: &Context) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&get.queue)?;
        let target = context.broker.topology().queue_to_read(&context.caller, &queue).await.map_err(from_broker)?;
        context.broker.polls().note(target.group);
        match self.session.get(&target, get.no_ack).await.map_err(from_broker)? {
            Some((delivered, ready)) => Ok(MethodReply::Message(delivered, ready)),
            None => Ok(MethodReply::Method(BasicGetEmpty::default().into())),
        }
    }
}

fn refuse_stream_arguments(arguments: &FieldTable) -> Result<(), ProtocolError> {
    for name in STREAM_ARGUMENTS {
        if arguments.get(name).is_some() {
            let text = format!("consumer argument '{name}' is only for streams");
            return Err(ProtocolError::new(ReplyCode::PreconditionFailed, text));
        }
    }
    Ok(())
}

/// The consumer's `x-priority`, clamped to 32 bits.
fn priority(arguments: &FieldTable) -> Result<i32, ProtocolError> {
    let Some(value) = arguments.get("x-priority") else {
        return Ok(0);
    };
    let Some(priority) = value.as_int() else {
        let text = format!("consumer argument 'x-priority' is of type '{}', expected an integer", value.type_name());
        return Err(ProtocolError::new(ReplyCode::PreconditionFailed, text));
    };
    Ok(priority.clamp(i32::MIN.into(), i32::MAX.into()) as i32)
}

/// The consumer's own limit on how long it may hold a message. RabbitMQ accepts any value, so an invalid one is no
/// error.
fn timeout(arguments: &FieldTable) -> Option<u64> {
    let timeout = arguments.get(CONSUMER_TIMEOUT)?.as_int().and_then(|ms| u64::try_from(ms).ok());
    if timeout.is_none() {
        tracing::warn!(argument = CONSUMER_TIMEOUT, "consumer argument ignored: expected a number of milliseconds");
    }
    timeout
}

fn generated_tag() -> Result<ShortStr, ProtocolError> {
    let mut random = [0; 16];
    warren_env::random::fill(&mut random)
        .map_err(|e| ProtocolError::new(ReplyCode::InternalError, format!("no random numbers: {e}")))?;
    Ok(ShortStr::truncated(&format!("amq.ctag-{}", URL_SAFE_NO_PAD.encode(random))))
}

#[cfg(test)]
mod tests {
    use warren_proto::amqp091::FieldValue;

    use super::*;

    #[test]
    fn a_priority_is_any_integer_and_nothing_else() {
        let with = |value: FieldValue| priority(&FieldTable::new().with("x-priority", value));
        assert_eq!(priority(&FieldTable::new()).ok(), Some(0));
        assert_eq!(with(FieldValue::I8(-3)).ok(), Some(-3));
        assert_eq!(with(FieldValue::I64(i64::MAX)).ok(), Some(i32::MAX));
        assert_eq!(with("10".into()).map_err(|e| e.code), Err(ReplyCode::PreconditionFailed));
    }

    #[test]
    fn arguments_of_streams_are_refused() {
        let arguments = FieldTable::new().with("x-stream-offset", "first");
        assert_eq!(refuse_stream_arguments(&arguments).map_err(|e| e.code), Err(ReplyCode::PreconditionFailed));
        assert_eq!(priority(&FieldTable::new().with("x-foo", 1_i64)).ok(), Some(0));
    }

    #[test]
    fn a_timeout_is_a_number_of_milliseconds() {
        let with = |value: FieldValue| timeout(&FieldTable::new().with(CONSUMER_TIMEOUT, value));
        assert_eq!(timeout(&FieldTable::new()), None);
        assert_eq!(with(FieldValue::I32(60_000)), Some(60_000));
        for wrong in [FieldValue::I32(-1), "10s".into()] {
            assert_eq!(with(wrong), None);
        }
    }

    #[test]
    fn generated_tags_differ() {
        let a = generated_tag().expect("a tag");
        let b = generated_tag().expect("a tag");
        assert!(a.starts_with("amq.ctag-"));
        assert_ne!(a, b);
        assert_eq!(a.len(), "amq.ctag-".len() + 22);
    }
}

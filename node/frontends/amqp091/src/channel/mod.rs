//! Channels: each is one session of the broker, and the state that AMQP adds to it.

mod basic;
mod confirms;
mod consume;
mod deliver;
mod departure;
mod publish;
mod publish_cache;
mod put;
mod reply_to;
mod topology;
mod wait;
mod watched_headers;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use warren_broker::{Broker, ChannelStats, Connection, Delivered, EventSender, Publisher, Session};
use warren_connection::unless_departed;
use warren_proto::amqp091::{
    Assembly, BasicPublish, ChannelOpenOk, Content, ContentHeader, Egress, Frame, FrameKind, FrameSink, Method,
    ProtocolError, ReplyCode, ShortStr, method_ids,
};
use warren_proto::ids::SessionRef;

use crate::errors::from_broker;
use crate::settings::Settings;

pub use departure::Departure;
use publish::Pending;
use publish_cache::PublishCache;
use reply_to::ReplyConsumer;
pub use wait::TEARDOWN_TIMEOUT;
use wait::Wait;

/// What all channels of a connection share.
pub struct Context {
    /// The broker.
    pub broker: Arc<Broker>,
    /// The node's settings.
    pub settings: Arc<Settings>,
    /// The user, virtual host and connection on whose behalf the channels act.
    pub caller: warren_broker::operations::Context,
    /// Negotiated frame_max.
    pub frame_max: u32,
    /// Whether the client understands a `basic.cancel` from the server.
    pub cancel_notify: bool,
    /// The client publishes a rejected message again.
    pub retries_rejected: bool,
    /// Whether the client has left.
    pub departure: Departure,
    /// Whether the client has left, and nothing that it sent follows the methods that are running.
    pub abandonment: Departure,
}

/// What the connection has to do after a channel has handled a frame.
pub enum Step {
    /// Nothing further.
    Done,
    /// This method waits for the metadata, a queue or an authorisation backend.
    Slow(Method),
    /// Later frames wait until [`Channel::poll_wait`] returns another step.
    Park,
    /// The client closes the channel.
    Close,
}

/// The reply to a slow method.
pub enum MethodReply {
    /// Nothing: the client asked for no reply.
    Silence,
    /// A method.
    Method(Method),
    /// A message, and how many are ready behind it.
    Message(Delivered, u64),
}

/// An open channel.
pub struct Channel {
    number: u16,
    session: Session,
    /// The publish whose header or body frames are still to come.
    assembly: Assembly<Pending>,
    /// Prefetch of consumers that are started from now on; 0 is no limit.
    prefetch: u16,
    /// The queue that an empty name stands for.
    last_queue: Option<ShortStr>,
    publisher: Publisher,
    /// The publish that waits for an authorisation backend, with the payload of its method frame.
    undecided: Option<Box<Content<Bytes>>>,
    cache: PublishCache,
    /// The consumer of direct replies, if there is one.
    replies: Option<ReplyConsumer>,
    /// Set while the channel is parked.
    wait: Option<Box<Wait>>,
    /// The frame that ends the channel has been read, and waits behind publishes.
    expects_close: bool,
    /// What operators see of the channel.
    listed: Arc<warren_broker::Channel>,
    /// The channel may have changed since `listed` was updated.
    is_listing_stale: bool,
}

impl Channel {
    /// Opens the channel of that number on a connection.
    pub fn open(number: u16, context: &Context, events: EventSender, connection: &Arc<Connection>) -> Self {
        let Context { broker, caller, .. } = context;
        let mut session = Session::open(broker.router(), events);
        session.report_as(connection, number);
        session.wait_for_crashed_nodes();
        if context.retries_rejected {
            session.retry_refused();
        }
        session.count_as(warren_broker::stats::Protocol::Amqp091, &caller.vhost);
        Channel {
            number,
            listed: connection.open_channel(number, session.id()),
            is_listing_stale: false,
            session,
            assembly: Assembly::default(),
            prefetch: 0,
            last_queue: None,
            publisher: Publisher::new(Arc::clone(broker), Arc::clone(&caller.user), Arc::clone(&caller.vhost)),
            undecided: None,
            cache: PublishCache::default(),
            replies: None,
            wait: None,
            expects_close: false,
        }
    }

    /// The session's identity.
    pub fn session_id(&self) -> SessionRef {
        self.session.id()
    }

    /// All identities that the session has used towards its queues.
    pub fn session_ids(&self) -> Vec<SessionRef> {
        self.session.identities()
    }

    /// Whether events for that identity are this channel's.
    pub fn owns(&self, session: SessionRef) -> bool {
        self.session.owns(session)
    }

    /// Whether a queue or its transaction applies back-pressure to this channel's publishes.
    pub fn is_blocked(&self) -> bool {
        // Ignore the queues' back-pressure while the channel is parked. Its publishes wait anyway, and reporting it as
        // blocked would also hold up the connection's other channels.
        (self.wait.is_none() && !self.expects_close && self.session.is_blocked())
            || self.session.is_transaction_blocked()
    }

    /// Whether publishes wait for a queue that is unavailable, which can last for any time.
    pub fn holds_publishes(&self) -> bool {
        self.session.holds_publishes()
    }

    /// Ends the queues' back-pressure, because the channel's remaining input is in memory up to its close.
    pub fn expect_close(&mut self) {
        self.expects_close = true;
    }

    /// Whether the client learns the outcome of each publish, by a confirm or a commit.
    pub fn reports_outcomes(&self) -> bool {
        self.session.confirms_selected() || self.session.is_transactional()
    }

    /// Whether the batch has to end before the next publish.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.session.is_saturated()
    }

    /// Bytes that have arrived of an incomplete message.
    pub fn incomplete_bytes(&self) -> usize {
        self.assembly.received()
    }

    /// Whether a publish has begun, and its content is incomplete.
    pub fn is_assembling(&self) -> bool {
        self.assembly.is_pending()
    }

    /// Whether a commit has yet to read publishes from disk.
    pub fn is_transaction_on_disk(&self) -> bool {
        self.session.is_transaction_on_disk()
    }

    /// Handles one frame: dispatches a method, or adds content to the publish that is being assembled.
    pub fn frame(
        &mut self,
        frame: Frame,
        context: &Context,
        arena: &mut BytesMut,
        egress: &mut Egress,
    ) -> Result<Step, ProtocolError> {
        match frame.kind {
            FrameKind::Method => {
                self.assembly.expect_method()?;
                match method_ids(&frame.payload) {
                    Some(BasicPublish::IDS) => self.begin_publish(frame.payload).map(|()| Step::Done),
                    ids => {
                        let method = Method::decode(&frame.payload)?;
                        let step = self.dispatch(method, context, egress);
                        step.map_err(|e| e.in_method(ids.unwrap_or_default()))
                    }
                }
            }
            FrameKind::Header => {
                let header = ContentHeader::decode_after(frame.payload, |block| self.cache.knows(block))
                    .map_err(|e| self.assembly.blame(e))?;
                let content = self.checked_header(header, context)?;
                self.complete(content, arena)
            }
            FrameKind::Body => {
                let content = self.assembly.body(frame.payload)?;
                self.complete(content, arena)
            }
            FrameKind::Heartbeat => Ok(Step::Done),
        }
    }

    /// Takes a header; a body that is too large is refused before it arrives.
    fn checked_header(
        &mut self,
        header: ContentHeader,
        context: &Context,
    ) -> Result<Option<Content<Pending>>, ProtocolError> {
        if self.assembly.is_pending() {
            publish::check_size(header.body_size, context)?;
        }
        self.assembly.header(header)
    }

    /// Publishes the message if its last frame has arrived.
    fn complete(&mut self, content: Option<Content<Pending>>, arena: &mut BytesMut) -> Result<Step, ProtocolError> {
        if let Some(content) = content {
            self.publish_assembled(content, arena).map_err(|e| e.in_method(BasicPublish::IDS))?;
        }
        Ok(Step::Done)
    }

    /// Handles a method at once if it need not wait, and otherwise returns the step that goes on with it.
    fn dispatch(&mut self, method: Method, context: &Context, egress: &mut Egress) -> Result<Step, ProtocolError> {
        match method {
            Method::BasicAck(_)
            | Method::BasicNack(_)
            | Method::BasicReject(_)
            | Method::BasicRecover(_)
            | Method::BasicRecoverAsync(_)
            | Method::BasicQos(_)
            | Method::ConfirmSelect(_)
            | Method::TxSelect(_)
            | Method::TxRollback(_)
            | Method::ChannelFlow(_)
            | Method::AccessRequest(_) => {
                if let Some(reply) = self.basic(method, context)? {
                    self.reply(reply, context, egress);
                }
                Ok(Step::Done)
            }

            Method::ExchangeDeclare(_)
            | Method::ExchangeDelete(_)
            | Method::ExchangeBind(_)
            | Method::ExchangeUnbind(_)
            | Method::QueueDeclare(_)
            | Method::QueueBind(_)
            | Method::QueueUnbind(_)
            | Method::QueuePurge(_)
            | Method::QueueDelete(_)
            | Method::BasicConsume(_)
            | Method::BasicGet(_) => Ok(self.in_order(method, context)),
            Method::BasicCancel(cancel) => Ok(self.cancel(cancel, context, egress)),

            Method::ChannelClose(_) => Ok(Step::Close),
            // These are the client's replies to methods that the server initiated. They need no action.
            Method::BasicCancelOk(_) | Method::ChannelFlowOk(_) => Ok(Step::Done),
            Method::TxCommit(_) => self.commit(context, egress),
            Method::ChannelOpen(_) => Err(ProtocolError::new(ReplyCode::ChannelError, "second 'channel.open' seen")),
            other => {
                let (class, id) = other.ids();
                let text = format!("method {class}.{id} is not for the server on an open channel");
                Err(ProtocolError::new(ReplyCode::CommandInvalid, text))
            }
        }
    }

    /// Writes a reply, after the returns of earlier publishes.
    fn reply(&mut self, method: Method, context: &Context, egress: &mut Egress) {
        self.write_outcomes(context, egress);
        method.write_frame(self.number, egress.buffer());
    }

    /// Runs a method that waits for the metadata, a queue or an authorisation backend.
    pub async fn run_slow_method(&mut self, method: Method, context: &Context) -> Result<MethodReply, ProtocolError> {
        let ids = method.ids();
        let departure = &context.departure;
        let given_up = Ok(MethodReply::Silence);

        let reply = match method {
            Method::ChannelOpen(_) => admit(context).await,
            Method::BasicPublish(_) => self.publish_undecided().await,
            Method::BasicConsume(consume) => {
                departure.at_least_briefly(self.consume(consume, context)).await.unwrap_or(given_up)
            }
            // Once the client has left, a get with `no_ack` would settle a message that nobody receives.
            Method::BasicGet(get) if get.no_ack => {
                departure.unless_left(self.get(get, context)).await.unwrap_or(given_up)
            }
            Method::BasicGet(get) => departure.unless_overdue(self.get(get, context)).await.unwrap_or(given_up),
            method => {
                unless_departed(context.abandonment.overdue(), self.topology(method, context)).await.unwrap_or(given_up)
            }
        };
        reply.map_err(|e| e.in_method(ids))
    }

    /// Sends the batch's requests to their queues, and writes the confirms that are due.
    pub fn end_batch(&mut self, context: &Context, egress: &mut Egress) {
        self.session.flush();
        self.write_outcomes(context, egress);
        self.is_listing_stale = true;
    }

    /// Updates what listings show of the channel. It runs with the timer, because doing it for each batch would cost
    /// time for figures that nobody reads.
    pub fn update_listing(&mut self) {
        if !std::mem::take(&mut self.is_listing_stale) {
            return;
        }

        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let (messages, acks) = self.session.uncommitted();
        self.listed.set_stats(ChannelStats {
            transactional: self.session.is_transactional(),
            messages_uncommitted: count(messages),
            acks_uncommitted: count(acks),
            confirm: self.session.confirms_selected(),
            consumers: count(self.session.consumer_count() + usize::from(self.replies.is_some())),
            unacknowledged: count(self.session.unacknowledged()),
            unconfirmed: count(self.session.unconfirmed()),
            prefetch: self.prefetch,
            global_prefetch: self.session.shared_limit(),
        });
    }

    /// Whether the channel is parked, or its session waits for a queue's reply.
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some() || self.session.is_waiting()
    }

    /// Whether [`Channel::tick`] is to be called.
    pub fn needs_tick(&self) -> bool {
        self.wait.is_some() || self.session.needs_tick() || self.session.has_dropped()
    }

    /// A node is reachable again.
    pub fn node_up(&mut self, node: warren_proto::ids::NodeId) {
        self.session.node_up(node);
    }

    /// Deliveries of a queue were dropped because the client was slow, and are to be fetched.
    pub fn missed(&mut self, group: warren_proto::ids::GroupId) {
        self.session.missed(group);
    }

    /// Ends the session. The receiver resolves once its queues have been told.
    pub fn close(self) -> tokio::sync::oneshot::Receiver<()> {
        self.session.close()
    }
}

/// Opens a channel of a user whose number of channels is limited.
async fn admit(context: &Context) -> Result<MethodReply, ProtocolError> {
    let admitted = context.broker.admit_channel(&context.caller.user.name).await;
    admitted.map_err(|error| from_broker(error).on_connection())?;
    Ok(MethodReply::Method(ChannelOpenOk::default().into()))
}

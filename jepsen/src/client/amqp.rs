//! AMQP 0.9.1 to one node. Nothing waits without a limit: a node may be paused, cut off or have blocked its publishers.

use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicGetOptions, BasicNackOptions, BasicPublishOptions,
    BasicQosOptions, BasicRejectOptions, ConfirmSelectOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::tcp::{AMQPUriTcpExt, AsyncTcpStream};
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::{AMQPUri, AMQPUserInfo};
use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, Consumer, PublisherConfirm, message,
};
use serde_json::{Value, json};
use tokio::time::timeout;
use warren_client::Uri;

use super::tunnel::Tunnel;

/// Longest time until a node has let a client in.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// Longest time for anything else, confirms excepted.
const LIMIT: Duration = Duration::from_secs(5);
/// Longest time for an orderly end.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);
/// Seconds between two heartbeats.
const HEARTBEAT: u16 = 5;

/// Why an operation of a [`Session`] did not complete.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The node refused it, or the connection broke.
    #[error("{operation}: {error}")]
    Failed {
        /// Such as `basic.get`.
        operation: &'static str,
        /// What the library reported.
        error: lapin::Error,
    },
    /// The node did not reply in time.
    #[error("{operation}: no answer in {} ms", limit.as_millis())]
    TimedOut {
        /// Such as `basic.get`.
        operation: &'static str,
        /// How long it was waited for.
        limit: Duration,
    },
    /// A delivery cannot be settled any more.
    #[error("the channel is gone")]
    ChannelClosed,
}

impl SessionError {
    /// Whether the broker refused for want of a permission, or because of an argument or a limit.
    pub fn is_refusal(&self) -> bool {
        self.reply().is_some_and(|reply| matches!(reply.get_id(), 403 | 406))
    }

    /// Whether the queue does not exist. The code 404 alone is also that of a queue whose nodes are down.
    pub fn is_missing_queue(&self) -> bool {
        self.reply().is_some_and(|reply| reply.get_id() == 404 && reply.get_message().as_str().contains("no queue"))
    }

    fn reply(&self) -> Option<&lapin::protocol::AMQPError> {
        let SessionError::Failed { error, .. } = self else { return None };
        let lapin::ErrorKind::ProtocolError(reply) = error.kind() else { return None };
        Some(reply)
    }
}

/// What became of a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishResult {
    /// It is confirmed.
    Confirmed,
    /// It certainly did not happen.
    Refused(String),
    /// Nobody knows.
    Unknown(String),
}

impl PublishResult {
    /// Whether the publisher knows what became of it.
    pub fn is_known(&self) -> bool {
        !matches!(self, PublishResult::Unknown(_))
    }

    /// Whether a queue has taken or refused it. A message that was returned has reached none.
    pub fn has_reached_queue(&self) -> bool {
        matches!(self, PublishResult::Confirmed) || matches!(self, PublishResult::Refused(why) if why == NACK)
    }
}

/// The reason of a publish that got a `basic.nack`.
const NACK: &str = "nack";

/// What a `basic.nack` says of a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nack {
    /// The queue refuses what is too much (`reject-publish`): it did not happen.
    Refuses,
    /// Nothing certain.
    SaysNothing,
}

/// How a delivery is settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// Done with it.
    Ack,
    /// Back to the queue, as often as one likes.
    Requeue,
    /// Back to the queue, which counts how often.
    Return,
    /// Not wanted.
    Reject,
}

/// A connection with one channel.
pub struct Session {
    connection: Connection,
    channel: Channel,
    socket: Arc<Socket>,
}

impl Drop for Session {
    /// After a call that timed out, the library can keep the connection alive, which would count as the node's leak.
    fn drop(&mut self) {
        self.socket.cut();
    }
}

/// The connection's socket, to end it without a word.
#[derive(Default)]
struct Socket(OnceLock<TcpStream>);

impl Socket {
    fn cut(&self) {
        if let Some(socket) = self.0.get() {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

/// A result of the client library within a limit.
async fn limited<T>(
    limit: Duration,
    operation: &'static str,
    done: impl Future<Output = lapin::Result<T>>,
) -> Result<T, SessionError> {
    match timeout(limit, done).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(SessionError::Failed { operation, error }),
        Err(_) => Err(SessionError::TimedOut { operation, limit }),
    }
}

fn guest_uri(address: SocketAddr, vhost: &str) -> AMQPUri {
    let mut uri = AMQPUri { vhost: vhost.to_owned(), ..AMQPUri::default() };
    uri.authority.host = address.ip().to_string();
    uri.authority.port = address.port();
    uri.query.heartbeat = Some(HEARTBEAT);
    uri
}

impl Session {
    /// Connects as `guest` and opens a channel.
    pub async fn open(address: SocketAddr) -> Result<Session, SessionError> {
        Session::open_in(address, "/").await
    }

    /// The same in another virtual host.
    pub async fn open_in(address: SocketAddr, vhost: &str) -> Result<Session, SessionError> {
        Session::open_within(CONNECT_LIMIT, guest_uri(address, vhost), None).await
    }

    /// Connects to any broker, with the credentials and the options of a URI.
    pub async fn dial(broker: &Uri) -> Result<Session, SessionError> {
        let failed = |error: std::io::Error| SessionError::Failed { operation: "connect", error: error.into() };
        let tunnel = Tunnel::to(broker).await.map_err(failed)?;

        let mut uri = guest_uri(tunnel.address().map_err(failed)?, &broker.vhost);
        uri.authority.userinfo = AMQPUserInfo { username: broker.user.clone(), password: broker.password.clone() };
        uri.query.heartbeat = broker.heartbeat.or(Some(HEARTBEAT));
        uri.query.frame_max = (broker.frame_max > 0).then_some(broker.frame_max);
        uri.query.channel_max = (broker.channel_max > 0).then_some(broker.channel_max);
        uri.query.auth_mechanism = broker.mechanisms.first().and_then(|name| name.to_lowercase().parse().ok());
        Session::open_within(broker.timeout, uri, Some(tunnel)).await
    }

    async fn open_within(limit: Duration, uri: AMQPUri, tunnel: Option<Tunnel>) -> Result<Session, SessionError> {
        let socket = Arc::<Socket>::default();
        let opened = limited(limit, "connect", Session::connect(uri, tunnel, socket.clone())).await;
        if opened.is_err() {
            socket.cut();
        }
        opened
    }

    async fn connect(uri: AMQPUri, tunnel: Option<Tunnel>, socket: Arc<Socket>) -> lapin::Result<Session> {
        let runtime = lapin::runtime::default_runtime()?;
        let kept = socket.clone();
        let own = runtime.clone();
        let connect = async move |uri: AMQPUri, _| {
            let connected = timeout(CONNECT_LIMIT, AMQPUriTcpExt::connect_async(&uri, &own)).await;
            let stream = connected.map_err(std::io::Error::other)??;
            if let AsyncTcpStream::Plain(plain) = &stream {
                plain.get_ref().set_nodelay(true)?;
                let _ = kept.0.set(TcpStream::from(plain.get_ref().as_fd().try_clone_to_owned()?));
                if let Some(tunnel) = &tunnel {
                    tunnel.join(plain.get_ref().local_addr()?).await?;
                }
            }
            Ok(stream)
        };
        let connection = Connection::connector(uri, runtime, connect, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        Ok(Session { connection, channel, socket })
    }

    /// Asks for confirms.
    pub async fn confirm(&self) -> Result<(), SessionError> {
        limited(LIMIT, "confirm.select", self.channel.confirm_select(ConfirmSelectOptions::default())).await
    }

    /// Declares a durable queue.
    pub async fn declare(&self, queue: &str, arguments: FieldTable) -> Result<(), SessionError> {
        let declared = self.channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments);
        limited(LIMIT, "queue.declare", declared).await.map(drop)
    }

    /// Deletes a queue with its messages.
    pub async fn delete(&self, queue: &str) -> Result<(), SessionError> {
        let deleted = self.channel.queue_delete(queue.into(), QueueDeleteOptions::default());
        limited(LIMIT, "queue.delete", deleted).await.map(drop)
    }

    /// Publishes a persistent, mandatory message to a queue. What comes of it is for [`outcome`] to wait for.
    pub async fn publish(&self, queue: &str, body: &str, limit: Duration) -> Result<PublisherConfirm, SessionError> {
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let properties = BasicProperties::default().with_delivery_mode(2);
        let published = self.channel.basic_publish("".into(), queue.into(), options, body.as_bytes(), properties);
        limited(limit, "basic.publish", published).await
    }

    /// Makes the channel transactional.
    pub async fn select_transactions(&self) -> Result<(), SessionError> {
        limited(LIMIT, "tx.select", self.channel.tx_select()).await
    }

    /// Publishes a persistent message within a transaction, whose name becomes its correlation id.
    pub async fn publish_in(&self, transaction: &str, queue: &str, body: &str) -> Result<(), SessionError> {
        let options = BasicPublishOptions::default();
        let properties = BasicProperties::default().with_delivery_mode(2).with_correlation_id(transaction.into());
        let published = self.channel.basic_publish("".into(), queue.into(), options, body.as_bytes(), properties);
        limited(LIMIT, "basic.publish", published).await.map(drop)
    }

    /// Commits the transaction.
    pub async fn commit(&self, limit: Duration) -> Result<(), SessionError> {
        limited(limit, "tx.commit", self.channel.tx_commit()).await
    }

    /// Asks for one message.
    pub async fn get(&self, queue: &str) -> Result<Option<message::Delivery>, SessionError> {
        let got = self.channel.basic_get(queue.into(), BasicGetOptions::default());
        Ok(limited(LIMIT, "basic.get", got).await?.map(|got| got.delivery))
    }

    /// Has each consumer get at most so many unsettled messages.
    pub async fn prefetch(&self, count: u16) -> Result<(), SessionError> {
        limited(LIMIT, "basic.qos", self.channel.basic_qos(count, BasicQosOptions::default())).await
    }

    /// Subscribes to a queue.
    pub async fn consume(&self, queue: &str, tag: &str, arguments: FieldTable) -> Result<Consumer, SessionError> {
        let options = BasicConsumeOptions::default();
        let consuming = self.channel.basic_consume(queue.into(), tag.into(), options, arguments);
        limited(LIMIT, "basic.consume", consuming).await
    }

    /// Ends a subscription; what it was given stays with it.
    pub async fn cancel(&self, tag: &str) -> Result<(), SessionError> {
        limited(LIMIT, "basic.cancel", self.channel.basic_cancel(tag.into(), BasicCancelOptions::default())).await
    }

    /// What still comes to a subscription that has ended, to which nothing may. The client library drops messages for a
    /// tag that it does not know, so the tag gets another subscription, to a new exclusive queue of this name.
    pub async fn listen(&self, tag: &str, queue: &str) -> Result<Consumer, SessionError> {
        let options = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
        let declared = self.channel.queue_declare(queue.into(), options, FieldTable::default());
        let queue = limited(LIMIT, "queue.declare", declared).await?;
        self.consume(queue.name().as_str(), tag, FieldTable::default()).await
    }

    /// Closes the connection as one should, or cuts it if the node does not reply.
    pub async fn close(self) {
        if limited(CLOSE_LIMIT, "connection.close", self.connection.close(200, "bye".into())).await.is_err() {
            self.cut();
        }
    }

    /// Ends the connection without a word, as a client that crashes.
    pub fn cut(self) {
        self.socket.cut();
    }
}

/// Waits for what becomes of a publish.
pub async fn outcome(confirm: PublisherConfirm, nack: Nack, limit: Duration) -> PublishResult {
    match limited(limit, "confirm", confirm).await {
        Ok(Confirmation::Ack(None)) => PublishResult::Confirmed,
        Ok(Confirmation::Ack(Some(back)) | Confirmation::Nack(Some(back))) => {
            PublishResult::Refused(format!("returned: {} {}", back.reply_code, back.reply_text))
        }
        Ok(Confirmation::Nack(None)) if nack == Nack::Refuses => PublishResult::Refused(NACK.to_owned()),
        Ok(Confirmation::Nack(None)) => PublishResult::Unknown(NACK.to_owned()),
        Ok(Confirmation::NotRequested) => PublishResult::Unknown("no confirms on this channel".to_owned()),
        Err(error) => PublishResult::Unknown(error.to_string()),
    }
}

/// Settles a delivery. An error if it certainly or possibly was not sent.
pub async fn settle(delivery: &message::Delivery, settlement: Settlement) -> Result<(), SessionError> {
    let acker = &delivery.acker;
    let sent = match settlement {
        Settlement::Ack => limited(LIMIT, "basic.ack", acker.ack(BasicAckOptions::default())).await,
        Settlement::Requeue => {
            let options = BasicNackOptions { requeue: true, multiple: false };
            limited(LIMIT, "basic.nack", acker.nack(options)).await
        }
        Settlement::Return => limited(LIMIT, "basic.reject", acker.reject(BasicRejectOptions { requeue: true })).await,
        Settlement::Reject => limited(LIMIT, "basic.reject", acker.reject(BasicRejectOptions { requeue: false })).await,
    };
    match sent {
        Ok(true) => Ok(()),
        Ok(false) => Err(SessionError::ChannelClosed),
        Err(error) => Err(error),
    }
}

/// What a delivery's header says, if it is a number.
pub fn count(delivery: &message::Delivery, header: &str) -> Option<u64> {
    number(delivery.properties.headers().as_ref()?.inner().get(header)?)
}

/// How often which queue has given the message away, and why: `[{"queue", "reason", "count"}]`, if it ever was.
pub fn deaths(delivery: &message::Delivery) -> Option<Value> {
    let AMQPValue::FieldArray(deaths) = delivery.properties.headers().as_ref()?.inner().get("x-death")? else {
        return None;
    };
    let told = deaths.as_slice().iter().filter_map(|death| match death {
        AMQPValue::FieldTable(death) => {
            let entry = |name: &str| death.inner().get(name);
            let count = entry("count").and_then(number);
            Some(json!({"queue": entry("queue").and_then(text), "reason": entry("reason").and_then(text), "count": count}))
        }
        _ => None,
    });
    Some(Value::Array(told.collect()))
}

fn number(value: &AMQPValue) -> Option<u64> {
    match value {
        AMQPValue::ShortShortInt(number) => u64::try_from(*number).ok(),
        AMQPValue::ShortShortUInt(number) => Some(u64::from(*number)),
        AMQPValue::ShortInt(number) => u64::try_from(*number).ok(),
        AMQPValue::ShortUInt(number) => Some(u64::from(*number)),
        AMQPValue::LongInt(number) => u64::try_from(*number).ok(),
        AMQPValue::LongUInt(number) => Some(u64::from(*number)),
        AMQPValue::LongLongInt(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn text(value: &AMQPValue) -> Option<String> {
    match value {
        AMQPValue::LongString(text) => Some(text.to_string()),
        AMQPValue::ShortString(text) => Some(text.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use lapin::types::FieldArray;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_takes_connections_and_says_nothing_is_given_up() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let opened = Session::open(silent.local_addr().unwrap()).await;
        assert!(opened.err().unwrap().to_string().contains("no answer in 3000 ms"));
    }

    #[test]
    fn counts_and_deaths_are_read_from_the_headers() {
        let mut death = FieldTable::default();
        death.insert("queue".into(), AMQPValue::LongString("a".into()));
        death.insert("reason".into(), AMQPValue::LongString("expired".into()));
        death.insert("count".into(), AMQPValue::LongLongInt(2));
        let mut deaths_before = FieldArray::default();
        deaths_before.push(AMQPValue::FieldTable(death));
        let mut headers = FieldTable::default();
        headers.insert("x-death".into(), AMQPValue::FieldArray(deaths_before));
        headers.insert("x-acquired-count".into(), AMQPValue::LongInt(3));
        let mut delivery = message::Delivery::mock(1, "".into(), "a".into(), true, Vec::new());
        assert_eq!((count(&delivery, "x-acquired-count"), deaths(&delivery)), (None, None));
        delivery.properties = BasicProperties::default().with_headers(headers);
        assert_eq!((count(&delivery, "x-acquired-count"), count(&delivery, "x-delivery-count")), (Some(3), None));
        assert_eq!(deaths(&delivery).unwrap(), json!([{"queue": "a", "reason": "expired", "count": 2}]));
    }
}

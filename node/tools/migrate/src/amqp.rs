//! A cluster as an AMQP client sees it. Unlike the HTTP API's statistics, its counts do not lag.

use std::rc::Rc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use warren_client::Uri;
use warren_client::amqp091::{self, Client};
use warren_proto::amqp091::{
    ExchangeBind, ExchangeDeclare, FieldTable, FieldValue, Method, QueueBind, QueueDeclare, QueueDeclareOk, ShortStr,
};

use crate::api::{Name, path, text};
use crate::definitions::normalize::EXACT_ARGUMENTS;
use crate::error::{Error, Result};

/// The name of this command's connections.
pub const CONNECTION_NAME: &str = "warren transfer";
/// How long to wait for a broker's reply, delivery or confirm.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection with one channel, whose methods block. A channel that the broker closes is opened again.
pub struct Channel {
    pub client: Client,
    runtime: Rc<Runtime>,
}

impl Channel {
    pub fn call(&mut self, method: impl Into<Method>) -> Result<Method, amqp091::Error> {
        self.client.request(&method.into());
        self.reply()
    }

    pub fn reply(&mut self) -> Result<Method, amqp091::Error> {
        let reply = self.runtime.block_on(self.client.reply());
        self.reopen_after(reply)
    }

    /// Writes and reads once. Returns false if that was not possible within `wait`.
    pub fn exchange(&mut self, wait: Duration) -> Result<bool, amqp091::Error> {
        let exchanged = self.runtime.block_on(async { timeout(wait, self.client.exchange()).await });
        self.reopen_after(exchanged.map_or(Ok(false), |outcome| outcome.map(|()| true)))
    }

    fn reopen_after<T>(&mut self, outcome: Result<T, amqp091::Error>) -> Result<T, amqp091::Error> {
        if let Err(amqp091::Error::ChannelClosed(..)) = outcome {
            self.runtime.block_on(self.client.open_channel())?;
        }
        outcome
    }

    /// `None` if a passive declare finds nothing.
    pub fn declare(&mut self, declare: QueueDeclare) -> Result<Option<QueueDeclareOk>, amqp091::Error> {
        let passive = declare.passive;
        match self.call(declare) {
            Ok(Method::QueueDeclareOk(reply)) => Ok(Some(reply)),
            Ok(_) => Err(amqp091::Error::Unexpected),
            Err(amqp091::Error::ChannelClosed(404, _)) if passive => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The ready messages and the consumers of a queue, if it exists.
    pub fn count(&mut self, queue: &str) -> Result<Option<QueueDeclareOk>, amqp091::Error> {
        self.declare(QueueDeclare { queue: ShortStr::truncated(queue), passive: true, ..Default::default() })
    }

    pub fn close(self) {
        let Channel { mut client, runtime } = self;
        let close = async {
            client.close_channel().await;
            client.close().await;
        };
        let _ = runtime.block_on(async { timeout(CLOSE_TIMEOUT, close).await });
    }
}

pub struct Amqp {
    /// The URI as it was given, including credentials.
    text: String,
    pub uri: Uri,
    /// The open channel to the virtual host in `uri`, if there is one.
    channel: Option<Channel>,
    runtime: Rc<Runtime>,
}

/// The copy has a connection of its own.
impl Clone for Amqp {
    fn clone(&self) -> Self {
        Amqp { text: self.text.clone(), uri: self.uri.clone(), channel: None, runtime: Rc::clone(&self.runtime) }
    }
}

impl Amqp {
    /// Connects on first use. `option` names the URI in errors.
    pub fn new(text: &str, option: &'static str) -> Result<Self> {
        let mut uri = Uri::parse(text).map_err(|problem| Error::usage(option, problem.to_string()))?;
        if !uri.given.address || uri.given.vhost {
            return Err(Error::usage(option, "expected amqp[s]://USER:PASSWORD@HOST[:PORT], without a virtual host"));
        }
        // Disable heartbeats, because nothing polls the connection between calls.
        uri.heartbeat = None;
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| failed(&uri, error.into()))?;
        Ok(Amqp { text: text.to_owned(), uri, channel: None, runtime: Rc::new(runtime) })
    }

    /// The URI of a virtual host, with credentials.
    pub fn uri_of(&self, vhost: &str) -> String {
        let (base, query) = self.text.split_at(self.text.find('?').unwrap_or(self.text.len()));
        format!("{}/{}{query}", base.trim_end_matches('/'), path(&[vhost]))
    }

    /// Runs a client of another protocol.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Opens a further connection.
    pub fn open(&self, vhost: &str) -> Result<Channel> {
        let uri = Uri { vhost: vhost.to_owned(), ..self.uri.clone() };
        let client = self.runtime.block_on(Client::open(&uri, CONNECTION_NAME)).map_err(|error| failed(&uri, error))?;
        Ok(Channel { client, runtime: Rc::clone(&self.runtime) })
    }

    pub fn disconnect(&mut self) {
        if let Some(channel) = self.channel.take() {
            channel.close();
        }
    }

    /// Runs `act` on the cached channel to `vhost`, connecting first if needed. The connection is dropped if it fails.
    pub fn with<T>(&mut self, vhost: &str, act: impl FnOnce(&mut Channel) -> Result<T, amqp091::Error>) -> Result<T> {
        if self.uri.vhost != vhost {
            self.disconnect();
            vhost.clone_into(&mut self.uri.vhost);
        }
        let mut channel = self.channel.take().map_or_else(|| self.open(vhost), Ok)?;
        let outcome = act(&mut channel);
        if let Ok(_) | Err(amqp091::Error::ChannelClosed(..)) = outcome {
            self.channel = Some(channel);
        }
        outcome.map_err(|error| failed(&self.uri, error))
    }

    pub fn server_property(&mut self, vhost: &str, name: &str) -> Result<Option<FieldValue>> {
        self.with(vhost, |channel| Ok(channel.client.server_properties().get(name).cloned()))
    }

    /// Declares a queue that lasts as long as the connection, and returns its name.
    pub fn probe(&mut self, vhost: &str) -> Result<String> {
        let probe = QueueDeclare { exclusive: true, ..Default::default() };
        Ok(self.with(vhost, |channel| channel.declare(probe))?.unwrap_or_default().queue.to_string())
    }

    /// The ready messages of a queue, if it exists.
    pub fn depth(&mut self, (vhost, name): &Name) -> Result<Option<u64>> {
        Ok(self.with(vhost, |channel| channel.count(name))?.map(|reply| reply.message_count.into()))
    }

    /// Declares a queue with arguments from the HTTP API.
    pub fn create(&mut self, (vhost, name): &Name, durable: bool, auto_delete: bool, arguments: &Value) -> Result<()> {
        let queue = ShortStr::truncated(name);
        let arguments = table(arguments);
        let declare = QueueDeclare { queue, durable, auto_delete, arguments, ..Default::default() };
        self.with(vhost, |channel| channel.declare(declare)).map(drop)
    }
}

impl Drop for Amqp {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn failed(uri: &Uri, source: amqp091::Error) -> Error {
    Error::Amqp { uri: uri.to_string(), source }
}

/// The arguments of an exported binding, with their exact types where the broker tells them.
fn binding_arguments(binding: &Value) -> FieldTable {
    let exact = binding[EXACT_ARGUMENTS].as_str().and_then(|exact| BASE64_STANDARD.decode(exact).ok());
    exact.and_then(|encoded| FieldTable::decode_bare(&encoded).ok()).unwrap_or_else(|| table(&binding["arguments"]))
}

/// The declaration of an exchange as the HTTP API describes it.
pub fn exchange_declaration(exchange: &Value) -> ExchangeDeclare {
    ExchangeDeclare {
        exchange: ShortStr::truncated(text(exchange, "name")),
        kind: ShortStr::truncated(text(exchange, "type")),
        durable: exchange["durable"] == true,
        auto_delete: exchange["auto_delete"] == true,
        internal: exchange["internal"] == true,
        arguments: table(&exchange["arguments"]),
        ..Default::default()
    }
}

/// The method that makes a binding as the HTTP API describes it.
pub fn bind_method(binding: &Value) -> Method {
    let [source, destination, routing_key] =
        ["source", "destination", "routing_key"].map(|field| ShortStr::truncated(text(binding, field)));
    let arguments = binding_arguments(binding);
    if binding["destination_type"] == "exchange" {
        ExchangeBind { source, destination, routing_key, arguments, ..Default::default() }.into()
    } else {
        QueueBind { exchange: source, queue: destination, routing_key, arguments, ..Default::default() }.into()
    }
}

pub fn table(object: &Value) -> FieldTable {
    object.as_object().into_iter().flatten().map(|(name, value)| (ShortStr::truncated(name), field(value))).collect()
}

fn field(value: &Value) -> FieldValue {
    match value {
        Value::Null => FieldValue::Void,
        Value::Bool(flag) => FieldValue::Bool(*flag),
        Value::Number(number) => {
            number.as_i64().map_or(FieldValue::F64(number.as_f64().unwrap_or_default()), FieldValue::I64)
        }
        Value::String(text) => FieldValue::text(text),
        Value::Array(items) => FieldValue::Array(items.iter().map(field).collect()),
        Value::Object(_) => FieldValue::Table(table(value)),
    }
}

//! A cluster as an AMQP client sees it. Unlike the HTTP API's statistics, its counts do not lag.

use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use warren_client::Uri;
use warren_client::amqp091::{self, Client};
use warren_proto::amqp091::{FieldTable, FieldValue, Method, QueueDeclare, QueueDeclareOk, ShortStr};

use crate::api::{Name, path};
use crate::error::{Error, Result};

pub struct Amqp {
    /// With credentials.
    text: String,
    uri: Uri,
    /// To the virtual host in `uri`.
    client: Option<Client>,
    runtime: Runtime,
}

impl Amqp {
    /// Connects on first use. `option` names the URI in errors.
    pub fn new(text: &str, option: &'static str) -> Result<Self> {
        let uri = Uri::parse(text).map_err(|problem| Error::usage(option, problem))?;
        if !uri.given.address || uri.given.vhost {
            return Err(Error::usage(option, "expected amqp[s]://USER:PASSWORD@HOST[:PORT], without a virtual host"));
        }
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| failed(&uri, error.into()))?;
        Ok(Amqp { text: text.to_owned(), uri, client: None, runtime })
    }

    /// The URI of a virtual host, with credentials.
    pub fn uri_of(&self, vhost: &str) -> String {
        let (base, query) = self.text.split_at(self.text.find('?').unwrap_or(self.text.len()));
        format!("{}/{}{query}", base.trim_end_matches('/'), path(&[vhost]))
    }

    pub fn disconnect(&mut self) {
        if let Some(client) = self.client.take() {
            self.runtime.block_on(client.close());
        }
    }

    fn take_client(&mut self, vhost: &str) -> Result<Client> {
        if self.uri.vhost != vhost {
            self.disconnect();
            vhost.clone_into(&mut self.uri.vhost);
        }
        let open = || self.runtime.block_on(Client::open(&self.uri, "warren transfer"));
        self.client.take().map_or_else(open, Ok).map_err(|error| failed(&self.uri, error))
    }

    pub fn cluster_name(&mut self, vhost: &str) -> Result<String> {
        let client = self.take_client(vhost)?;
        let name = self.client.insert(client).server_properties().get("cluster_name");
        Ok(name.and_then(FieldValue::as_str).unwrap_or_default().to_owned())
    }

    /// `None` if a passive declare finds nothing.
    pub fn declare(&mut self, vhost: &str, declare: QueueDeclare) -> Result<Option<QueueDeclareOk>> {
        let mut client = self.take_client(vhost)?;
        let passive = declare.passive;
        let declared = match self.runtime.block_on(client.call(declare)) {
            Ok(Method::QueueDeclareOk(reply)) => Ok(Some(reply)),
            Ok(_) => return Err(failed(&self.uri, amqp091::Error::Unexpected)),
            Err(error @ amqp091::Error::ChannelClosed(code, _)) => {
                self.runtime.block_on(client.open_channel()).map_err(|error| failed(&self.uri, error))?;
                if passive && code == 404 { Ok(None) } else { Err(failed(&self.uri, error)) }
            }
            Err(error) => return Err(failed(&self.uri, error)),
        };
        self.client = Some(client);
        declared
    }

    /// The ready messages of a queue, if it exists.
    pub fn depth(&mut self, (vhost, name): &Name) -> Result<Option<u64>> {
        let declare = QueueDeclare { queue: ShortStr::truncated(name), passive: true, ..Default::default() };
        Ok(self.declare(vhost, declare)?.map(|reply| reply.message_count.into()))
    }

    /// Declares a durable queue with arguments from the HTTP API.
    pub fn create(&mut self, (vhost, name): &Name, arguments: &Value) -> Result<()> {
        self.declare(
            vhost,
            QueueDeclare {
                queue: ShortStr::truncated(name),
                durable: true,
                arguments: table(arguments),
                ..Default::default()
            },
        )
        .map(drop)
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

fn table(object: &Value) -> FieldTable {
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

//! Declaring a queue through the management node of RabbitMQ 4 and Warren.

use std::io;

use bytes::BytesMut;
use warren_proto::amqp10::{Encode, Encoded, Properties, Role, Sections, Symbol, Value, descriptor, write_descriptor};

use super::{Client, Event, LinkSpec, TIMEOUT};

pub const ADDRESS: &str = "/management";

impl Client {
    /// Declares a durable queue at a `/queues/` address. One that exists with other properties is left as it is.
    #[warren_env::boxed]
    pub async fn declare_queue(&mut self, address: &str) -> io::Result<()> {
        let paired = Encoded::map(|map| map.entry(Symbol("paired"), true));
        let half = |role| LinkSpec {
            name: "management",
            role,
            address: ADDRESS,
            settled: true,
            properties: paired.as_map(),
            ..LinkSpec::default()
        };
        let requests = self.attach_link(half(Role::Sender)).await?;
        let responses = self.attach_link(half(Role::Receiver)).await?;
        self.top_up_link(responses, 1);
        match &*tokio::time::timeout(TIMEOUT, self.request(requests, &put_queue(address))).await?? {
            "200" | "201" | "409" => Ok(()),
            status => Err(io::Error::other(format!("declaring {address} failed with status {status}"))),
        }
    }

    /// Returns the response's status.
    async fn request(&mut self, handle: usize, request: &[u8]) -> io::Result<String> {
        while !self.can_send(handle, request.len()) {
            self.exchange(TIMEOUT, |_| {}).await?;
        }
        self.send(handle, request);
        loop {
            let mut status = None;
            let on_event = |event: Event<'_>| {
                if let Event::Message(_, response) = event {
                    status =
                        Sections::locate(response).unwrap_or_default().properties().subject.as_str().map(str::to_owned);
                }
            };
            self.exchange(TIMEOUT, on_event).await?;
            if let Some(status) = status {
                return Ok(status);
            }
        }
    }
}

fn put_queue(address: &str) -> BytesMut {
    let [message_id, to, subject, reply_to] = ["1", address, "PUT", "$me"].map(|text| Value::String(text.as_bytes()));
    let mut out = BytesMut::new();
    Properties { message_id, to, subject, reply_to, ..Properties::default() }.encode(&mut out);
    write_descriptor(&mut out, descriptor::AMQP_VALUE);
    Encoded::map(|map| map.entry("durable", true)).value().encode(&mut out);
    out
}

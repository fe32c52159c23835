//! Load over the stream protocol.

mod client;
pub mod consumer;
pub mod producer;

use std::io;

use warren_proto::stream::{Code, key};

use crate::options::{Options, Plan, QueueKind};
pub use client::Client;

/// Checks the options. A `stream://` URI has the parts of an `amqp://` one; the client turns its default port into 5552.
pub fn plan(mut options: Options) -> Result<Plan, String> {
    if options.window == 0 || options.priorities > 0 || options.queues > 256 {
        return Err("the stream protocol needs a --window, has no --priorities, and takes up to 256 --queues".into());
    }
    options.queue_type = QueueKind::Stream;
    options.uri.iter_mut().for_each(|uri| *uri = uri.replacen("stream://", "amqp://", 1));
    options.plan()
}

pub async fn prepare(plan: &Plan) -> io::Result<()> {
    if plan.delete_before {
        delete(plan).await?;
    }
    let mut client = Client::open(&plan.uris[0]).await?;
    for stream in &plan.queues {
        client.call(key::CREATE, Code::StreamAlreadyExists, |frame| frame.string(stream).map(&[])).await?;
    }
    Ok(())
}

pub async fn delete(plan: &Plan) -> io::Result<()> {
    let mut client = Client::open(&plan.uris[0]).await?;
    for stream in &plan.queues {
        client.call(key::DELETE, Code::StreamDoesNotExist, |frame| frame.string(stream)).await?;
    }
    Ok(())
}

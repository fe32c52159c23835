//! The declarations that shovels and links share.

use warren_proto::amqp091::{
    ExchangeDeclare, FieldTable, Method, QueueBind, QueueDeclare, QueueDelete, QueueUnbind, ShortStr,
};

use super::End;
use crate::error::Result;

pub fn short(text: &str) -> ShortStr {
    ShortStr::truncated(text)
}

pub fn durable_queue(name: &str, arguments: FieldTable) -> QueueDeclare {
    QueueDeclare { queue: short(name), durable: true, arguments, ..Default::default() }
}

pub fn check_queue(name: &str) -> Method {
    QueueDeclare { queue: short(name), passive: true, ..Default::default() }.into()
}

pub fn delete_queue(name: &str) -> Method {
    QueueDelete { queue: short(name), ..Default::default() }.into()
}

pub fn check_exchange(name: &str) -> Method {
    ExchangeDeclare { exchange: short(name), kind: short("direct"), passive: true, ..Default::default() }.into()
}

pub fn bind(exchange: &str, key: &str, queue: &str) -> Method {
    QueueBind { queue: short(queue), exchange: short(exchange), routing_key: short(key), ..Default::default() }.into()
}

pub fn unbind(exchange: &str, key: &str, queue: &str) -> Method {
    QueueUnbind { queue: short(queue), exchange: short(exchange), routing_key: short(key), ..Default::default() }.into()
}

/// Whether a passive declare finds its object.
#[warren_env::boxed]
pub async fn exists(end: &mut dyn End, check: Method) -> Result<bool> {
    match end.apply(vec![check]).await {
        Err(error) if error.is_not_found() => Ok(false),
        other => other.map(|_| true),
    }
}

/// Declares a queue unless it exists, with whatever properties.
pub async fn ensure_queue(end: &mut dyn End, declare: QueueDeclare) -> Result {
    if !exists(end, check_queue(&declare.queue)).await? {
        end.apply(vec![declare.into()]).await?;
    }
    Ok(())
}

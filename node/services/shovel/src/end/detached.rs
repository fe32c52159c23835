//! The source of a pump that has [let go of its real source](crate::pump::Pump::detach_source). It delivers nothing.

use std::future::{pending, ready};

use futures_util::future::BoxFuture;
use warren_proto::amqp091::{FieldTable, Method, QueueDeclareOk};
use warren_proto::message::Message;

use super::{End, Event, Sink, Subscription};
use crate::error::{Error, Result};

pub struct Detached;

impl End for Detached {
    fn server_properties(&self) -> FieldTable {
        FieldTable::new()
    }

    fn apply(&mut self, _methods: Vec<Method>) -> BoxFuture<'_, Result<QueueDeclareOk>> {
        Box::pin(ready(Err(Error::Cancelled)))
    }

    fn subscribe<'a>(&'a mut self, _subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(ready(Err(Error::Cancelled)))
    }

    fn resubscribe<'a>(&'a mut self, _subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(ready(Ok(())))
    }

    fn unsubscribe(&mut self) -> BoxFuture<'_, Result> {
        Box::pin(ready(Ok(())))
    }

    fn acknowledge(&mut self, _tags: &[u64], _oldest_kept: u64) {}

    fn requeue(&mut self, _tag: u64) {}

    fn pause(&mut self, _paused: bool) {}

    fn start_publishing<'a>(&'a mut self, _sink: Sink<'a>) -> BoxFuture<'a, Result> {
        Box::pin(ready(Err(Error::Cancelled)))
    }

    fn publish(&mut self, _message: &Message) -> Result<Option<u64>> {
        Err(Error::Cancelled)
    }

    fn is_blocked(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Result {
        Ok(())
    }

    fn wait<'a>(&'a mut self, _events: &'a mut Vec<Event>) -> BoxFuture<'a, Result> {
        Box::pin(pending())
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}

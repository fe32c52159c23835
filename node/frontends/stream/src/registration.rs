//! A subscription's entry in its stream's replicated state, which decides who is the single active consumer.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::session::registry::Sessions;
use warren_broker::{Broker, BrokerError, EventReceiver};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::SessionRef;
use warren_proto::peer::{StreamActivity, StreamConsumer};
use warren_queues::stream::Operation;

/// The leader announces changes, but an announcement can be lost.
const POLL: Duration = Duration::from_secs(5);

/// Dropping it removes the entry.
pub struct Registration {
    broker: Arc<Broker>,
    target: Arc<QueueTarget>,
    consumer: StreamConsumer,
    session: SessionRef,
    events: EventReceiver,
}

impl Registration {
    pub fn new(broker: &Arc<Broker>, connection: u64, target: &Arc<QueueTarget>, consumer: StreamConsumer) -> Self {
        let (sender, events) = Sessions::channel(broker.entry_reader());
        let session = broker.sessions().register_for(connection, sender);
        Registration { broker: Arc::clone(broker), target: Arc::clone(target), consumer, session, events }
    }

    pub fn is_in_group(&self) -> bool {
        !self.consumer.group.is_empty()
    }

    async fn call(&self, operation: Operation) -> Result<StreamActivity, BrokerError> {
        Ok(self.broker.router().call_stream(self.session, &self.target, operation).await?.activity())
    }

    pub async fn register(&self) -> Result<StreamActivity, BrokerError> {
        self.call(Operation::Subscribe(self.consumer.clone())).await
    }

    pub async fn step_down(&self) -> Result<StreamActivity, BrokerError> {
        self.call(Operation::StepDown(self.consumer.tag.clone())).await
    }

    /// Registers as soon as there is a leader, and discards its events from then on.
    pub async fn stay_listed(&mut self) {
        while self.register().await.is_err() {
            tokio::time::sleep(POLL).await;
        }
        while self.events.recv().await.is_some() {}
    }

    pub async fn change_from(&mut self, known: StreamActivity) -> StreamActivity {
        loop {
            let _ = tokio::time::timeout(POLL, self.events.recv()).await;
            while self.events.try_recv().is_some() {}
            let polled = self.call(Operation::QueryActivity(self.consumer.tag.clone())).await;
            // A deposed leader may answer a poll with stale state, so confirm a change by registering again, which goes
            // through the Raft log.
            if polled.is_ok_and(|activity| activity != known)
                && let Ok(activity) = self.register().await
                && activity != known
            {
                return activity;
            }
        }
    }
}

impl Drop for Registration {
    /// If the call fails, a leader finds the session gone by itself.
    fn drop(&mut self) {
        self.broker.sessions().unregister(self.session);
        let broker = Arc::clone(&self.broker);
        let target = Arc::clone(&self.target);
        let gone = self.session.into();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                broker.router().call_stream(broker.router().nobody(), &target, Operation::SessionGone(gone)).await
            });
        }
    }
}

//! Consumers of streams. Their position and credit stay on this node; the leader only lists them.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;
use warren_proto::peer::StreamTracked;
use warren_queues::stream::Operation;

use super::feed::{Demand, Feed, Feeder, Report};
use crate::error::{BrokerError, Precondition, not_for_streams};
use crate::queue_rpc::protocol::QueueRequest;
use crate::session::{ConsumerSpec, CreditEvent, Output, Session};
use crate::stream::ReadOptions;

impl Session {
    pub(in crate::session) async fn consume_stream(
        &mut self,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
    ) -> Result<(), BrokerError> {
        if spec.no_ack {
            return Err(not_for_streams("automatic acknowledgement", &target.vhost, &target.name));
        }
        if spec.prefetch == 0 {
            return Err(
                Precondition::NoPrefetch { queue: target.name.to_string(), vhost: target.vhost.to_string() }.into()
            );
        }

        let options = ReadOptions::from_arguments(&spec.arguments)?;
        let reader = self.driver.router.read_stream(target, options.offset).await?;
        let demand = Demand { limit: spec.prefetch.into(), ..Demand::default() };
        tokio::spawn(self.add_feed(target, spec, options, demand).run(reader));
        self.flush();
        Ok(())
    }

    /// [`consume_with_credit`](Self::consume_with_credit) for a stream.
    pub fn consume_stream_with_credit(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec, options: ReadOptions) {
        let demand = Demand { grant: Some(Default::default()), ..Demand::default() };
        tokio::spawn(self.add_feed(target, spec, options, demand).attach_and_run());
    }

    /// Registers a consumer, and returns the task that is to read the stream for it.
    fn add_feed(
        &mut self,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
        options: ReadOptions,
        demand: Demand,
    ) -> Feeder {
        let presettled = spec.no_ack;
        let (number, attach) = self.add_consumer(target, ConsumerSpec { no_ack: false, ..spec }, None);
        self.driver.command(target.group, attach);

        let (demands, demand) = watch::channel(demand);
        let (reports, reported) = mpsc::channel(1);
        let consumer = &mut self.consumers[number as usize];
        consumer.presettled = presettled;
        consumer.feed = Some(Feed { demand: demands, reports: reported });

        let router = Arc::clone(&self.driver.router);
        let target = Arc::clone(target);
        let tag = consumer.handle.tag.clone();
        Feeder { router, target, session: self.driver.id(), tag, options, demand, reports }
    }

    /// Passes a feed's report on to the client. The reply to a grant counts only if no later grant has replaced it.
    pub(in crate::session) fn feed_reported(&mut self, group: GroupId, tag: &Bytes, out: &mut Vec<Output>) {
        let Some(number) = self.consumers.subscription(group, tag) else { return };
        let consumer = &mut self.consumers[number as usize];
        let Some(feed) = &mut consumer.feed else { return };
        let tag = consumer.tag.clone();
        match feed.reports.try_recv() {
            Ok(Report::Attached) => out.push(Output::Credit { tag, event: CreditEvent::Attached }),
            Ok(Report::State { grant: reported, available }) => feed.demand.send_modify(|demand| {
                if let Some((_, grant)) = demand.grant.as_mut().filter(|(latest, _)| *latest == reported) {
                    grant.echo = false;
                    out.push(Output::Credit {
                        tag,
                        event: CreditEvent::State { available, drained: grant.drain, active: None },
                    });
                }
            }),
            Ok(Report::Failed(reason)) => {
                self.remove_consumer(&tag);
                out.push(Output::Failed { tag, reason });
            }
            Err(_) => {}
        }
    }

    /// Has the feeds of a stream send their last batch again. Returns whether there are any.
    pub(in crate::session) fn resend_feeds(&self, group: GroupId) -> bool {
        let feeds = self.consumers.of(group).filter_map(|(_, c)| c.feed.as_ref());
        feeds.inspect(|feed| feed.resend()).count() > 0
    }

    /// Stores a consumer's offset in a stream. The next flush sends it, and it is resent until it is applied.
    pub fn store_offset(&mut self, target: &Arc<QueueTarget>, reference: String, offset: u64) {
        let operation = Operation::StoreOffset(StreamTracked { reference, value: offset, updated_ms: 0 });
        self.driver.stream_to(target).command(QueueRequest::Stream(Box::new(operation)));
    }

    /// Commands that their queues have not applied yet.
    pub fn pending_commands(&self) -> usize {
        self.driver.streams.values().map(|stream| stream.pending().commands.len()).sum()
    }
}

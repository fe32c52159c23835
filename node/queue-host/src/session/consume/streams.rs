//! Consumers of streams. Their position and credit stay on this node; the leader only lists them.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use super::Consuming;
use super::feed::{Demand, Feed, Feeder, Report};
use crate::session::driver::Driver;
use crate::session::report::Reporting;
use crate::session::{ConsumerSpec, CreditEvent, Output};
use crate::stream::ReadOptions;

impl Consuming {
    /// Registers a consumer, and returns the task that is to read the stream for it.
    pub fn add_feed(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
        options: ReadOptions,
        demand: Demand,
    ) -> Feeder {
        let presettled = spec.no_ack;
        let (number, attach) =
            self.add_consumer(driver, reporting, target, ConsumerSpec { no_ack: false, ..spec }, None);
        driver.command(target.group, attach);

        let (demands, demand) = watch::channel(demand);
        let (reports, reported) = mpsc::channel(1);
        let consumer = &mut self.consumers[number as usize];
        consumer.presettled = presettled;
        consumer.feed = Some(Feed { demand: demands, reports: reported });

        let router = Arc::clone(&driver.router);
        let target = Arc::clone(target);
        let tag = consumer.handle.tag.clone();
        Feeder { router, target, session: driver.id(), tag, options, demand, reports }
    }

    /// Passes a feed's report on to the client. The reply to a grant counts only if no later grant has replaced it.
    pub fn feed_reported(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        group: GroupId,
        tag: &Bytes,
        out: &mut Vec<Output>,
    ) {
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
                self.remove_consumer(driver, reporting, &tag);
                out.push(Output::Failed { tag, reason });
            }
            Err(_) => {}
        }
    }

    /// Has the feeds of a stream send their last batch again. Returns whether there are any.
    pub fn resend_feeds(&self, group: GroupId) -> bool {
        let feeds = self.consumers.of(group).filter_map(|(_, c)| c.feed.as_ref());
        feeds.inspect(|feed| feed.resend()).count() > 0
    }
}

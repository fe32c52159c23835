//! Passes a consumer's claims of deferred messages on to its quorum queue.

use std::collections::VecDeque;

use warren_memory::budget::shrink;
use warren_proto::ids::GroupId;
use warren_queues::quorum::Key;

use crate::queue_rpc::protocol::{QueueReply, QueueRequest};
use crate::session::consume::Consuming;
use crate::session::consume::deliver::Output;
use crate::session::driver::Driver;

/// The memory of a session's unanswered claims at which its client has to wait. Credit limits a client's settlements,
/// but nothing else limits its claims while their queue has no leader.
pub(in crate::session) const MAX_CLAIM_BYTES: usize = 64 * 1024;

/// The claims of one consumer.
#[derive(Debug, Default)]
pub(in crate::session) struct Claims {
    last_serial: u64,
    /// The correlations of the claims that have no reply, in ascending order.
    unanswered: VecDeque<u64>,
}

impl Consuming {
    pub fn claim(&mut self, driver: &mut Driver, tag: &[u8], tokens: Vec<Key>) {
        let Some(number) = self.consumers.number_of(tag) else { return };
        let consumer = &mut self.consumers[number as usize];
        let Some(credit) = &mut consumer.credit else { return };

        credit.claims.last_serial += 1;
        let request =
            QueueRequest::Claim { tag: consumer.handle.tag.clone(), serial: credit.claims.last_serial, tokens };
        credit.claims.unanswered.extend(driver.command(consumer.group, request));
    }

    /// Completes the claim that this reply answers, if there is one. A refused claim ends its consumer, which would
    /// otherwise take the refusal for an unknown token.
    pub(in crate::session::consume) fn claim_replied(
        &mut self,
        group: GroupId,
        correlation: u64,
        reply: &QueueReply,
        out: &mut Vec<Output>,
    ) {
        let position = |claims: &Claims| claims.unanswered.binary_search(&correlation).ok();
        let found = self.consumers.of(group).find_map(|(n, c)| Some((n, position(&c.credit.as_ref()?.claims)?)));
        let Some((number, at)) = found else { return };

        let consumer = &mut self.consumers[number];
        if let Some(credit) = &mut consumer.credit {
            credit.claims.unanswered.remove(at);
            shrink(&mut credit.claims.unanswered);
        }
        if matches!(reply, QueueReply::Unsupported) && !consumer.cancelled {
            let reason = "deferral tokens need machine version 9, which this queue does not have yet".to_owned();
            out.push(Output::Failed { tag: consumer.tag.clone(), reason });
        }
    }
}

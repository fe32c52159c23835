//! Calls to the only member of a queue that is being handed over.

use std::time::Duration;

use tokio::sync::oneshot;
use warren_proto::ids::{GroupId, MemberUid, Reference};
use warren_queue_host::queue::group::{HandoverRequest, HandoverStep, QuorumMachine};
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::{GroupMachine, MemberRequest};

use super::StepError;

/// A member that has not replied by then has lost its disk.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(super) struct SoleMember<'a> {
    pub hosts: &'a QueueHosts,
    pub group: GroupId,
    /// As in the record. After a crash the node may still have the member of an earlier conversion.
    pub uid: MemberUid,
}

impl SoleMember<'_> {
    pub fn leads(self) -> bool {
        self.hosts.quorum.status(self.group).is_some_and(|status| status.me == self.uid && status.leader.is_some())
    }

    pub async fn call<T>(self, request: impl FnOnce(oneshot::Sender<T>) -> HandoverRequest) -> Result<T, StepError> {
        let (done, reply) = oneshot::channel();
        if !self.leads()
            || self.hosts.quorum.send(self.group, MemberRequest::Handover(Box::new(request(done)))).is_err()
        {
            return Err(StepError::Stopped);
        }
        tokio::time::timeout(REPLY_TIMEOUT, reply).await.ok().and_then(Result::ok).ok_or(StepError::Stopped)
    }

    /// After an error the step may still be applied.
    pub async fn step(self, step: HandoverStep) -> Result<Reference, StepError> {
        self.call(|done| HandoverRequest::Step(step, done)).await
    }

    /// Takes a step, and returns whether the group has the queue after it.
    pub async fn custody_after(self, step: HandoverStep) -> Result<bool, StepError> {
        self.step(step).await?;
        self.inspect(QuorumMachine::has_custody).await
    }

    pub async fn inspect<T: Send + 'static>(
        self,
        read: impl Fn(&QuorumMachine) -> T + Copy + Send + 'static,
    ) -> Result<T, StepError> {
        let read = move |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => Some(read(machine)),
            GroupMachine::Stream(_) => None,
        };
        self.hosts
            .quorum
            .inspect(&[self.group], read)
            .await
            .pop()
            .and_then(|(_, found)| found)
            .ok_or(StepError::Stopped)
    }
}

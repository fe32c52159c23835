//! The primary's part of a [planned promotion](crate::switchover).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use warren_broker::Broker;
use warren_env::time::Instant;
use warren_management::connections;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Claim, Standby, StandbyRole, Switchover};

use crate::error::{Error, Result};
use crate::link::{Remote, Urls};
use crate::promotion;
use crate::protocol::{Description, Scope, Yield};
use crate::state::{self, POLL_INTERVAL};

/// For a question to one node or queue.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Queues that are asked for their length at once.
const QUERIES_AT_ONCE: usize = 256;
/// Looks for remaining clients, before the status says that some do not close.
const CLOSE_POLLS: usize = 20;
/// How long the queues of closed clients may take to be deleted, and to pass on their last dead letters.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if a planned promotion would lose messages. Those of an exclusive queue, or of an auto-delete queue with
/// consumers, end with their clients in any case.
pub async fn check_covered(broker: &Broker, scope: &Scope) -> Result {
    let has_closed_clients = state::read(broker)?.role() == StandbyRole::Yielding;
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        match check_queues(broker, scope).await {
            Err(_) if has_closed_clients && Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

async fn check_queues(broker: &Broker, scope: &Scope) -> Result {
    for queues in uncovered(broker, scope).chunks(QUERIES_AT_ONCE) {
        let checks: Vec<_> = queues.iter().map(|queue| check_empty(broker, queue)).collect();
        try_join_all(checks).await?;
    }

    // Check the outboxes too, which a queue's length leaves out. They are checked second, because messages move from a
    // queue to its outbox.
    for (group, messages) in broker.queue_hosts().outbox_backlogs().await {
        let Some(queue) = broker.metadata().queue_of_group(group) else {
            return Err(Error::DeletedQueueDrains { messages });
        };
        let vhost = queue.vhost.to_string();
        if !queue.location().is_group() && scope.vhosts.contains(&vhost) {
            return Err(Error::Uncovered { vhost, queue: queue.name.to_string(), messages });
        }
    }
    Ok(())
}

fn uncovered(broker: &Broker, scope: &Scope) -> Vec<Arc<QueueTarget>> {
    let view = broker.metadata().projections().load();
    let queues = scope.vhosts.iter().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.queues());
    let mut queues: Vec<_> = queues
        .filter(|queue| !queue.location().is_group() && queue.record().exclusive_owner.is_none())
        .cloned()
        .collect();
    queues.sort_unstable_by_key(|queue| queue.group);
    queues
}

async fn check_empty(broker: &Broker, target: &QueueTarget) -> Result {
    let vhost = target.vhost.to_string();
    let queue = target.name.to_string();
    match broker.queue_stats(target, QUERY_TIMEOUT).await {
        Ok(stats) if stats.messages() == 0 => Ok(()),
        Ok(stats) if target.record().auto_delete && !stats.consumers.is_empty() => Ok(()),
        Ok(stats) => Err(Error::Uncovered { vhost, queue, messages: stats.messages() }),
        Err(_) if !broker.metadata().has_queue(target.group) => Ok(()),
        Err(_) => Err(Error::UncoveredUnavailable { vhost, queue }),
    }
}

/// Claims the virtual hosts, which makes every node close their clients.
pub async fn begin(broker: &Broker, request: &Yield) -> Result {
    // Check that the standby is reachable before yielding, because only its answer lets this cluster serve again.
    let urls = Urls::parse(&request.urls)?;
    let described = async { Remote::new(broker, &urls, Some(request.cluster))?.describe().await };
    let standby = described.await.map_err(|error| Error::NoWayBack(Box::new(error)))?;
    if SwitchoverState::of(&standby, request.switchover) != SwitchoverState::Undecided {
        return Err(Error::Superseded);
    }

    state::update(broker, &|own| {
        match own.role() {
            StandbyRole::Promoted => {}
            StandbyRole::Yielding if state::switchover_id(own) == Some(request.switchover) => return Ok(Vec::new()),
            StandbyRole::Yielding | StandbyRole::Following | StandbyRole::Promoting => return Err(Error::Busy),
        }
        *own = state::next_epoch(own, StandbyRole::Yielding, request.cluster, request.scope.all);
        own.switchover = Some(Switchover { id: request.switchover, ..Switchover::default() });
        urls.seal(broker, own)?;
        Ok(request.scope.vhosts.iter().map(|vhost| Claim::Vhost(vhost).put()).collect())
    })
    .await?;

    tracing::info!(standby = ?urls.addresses(), "closing clients for a planned promotion");
    Ok(())
}

/// What the standby has made of a switchover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SwitchoverState {
    /// Also while the standby completes its promotion, since it cannot be followed yet.
    Undecided,
    Committed,
    Aborted,
    /// It was promoted without it. To serve would split the clients, and to follow might lose messages.
    Overtaken,
}

impl SwitchoverState {
    fn of(standby: &Description, id: u64) -> Self {
        let is_stored = standby.switchover.as_ref().is_some_and(|switchover| switchover.id == id);
        match (standby.role(), is_stored) {
            (StandbyRole::Following | StandbyRole::Promoting, true) => SwitchoverState::Undecided,
            (StandbyRole::Promoted, true) => SwitchoverState::Committed,
            (StandbyRole::Following, false) => SwitchoverState::Aborted,
            (StandbyRole::Promoting | StandbyRole::Promoted, false) | (StandbyRole::Yielding, _) => {
                SwitchoverState::Overtaken
            }
        }
    }
}

/// Freezes the queues, and acts on the standby's decision.
pub async fn run(broker: &Broker, began: &Standby) -> Result {
    let standby = Remote::of(broker, began)?;
    let Switchover { id, mut is_frozen, .. } = began.switchover.clone().unwrap_or_default();

    let is_committed = loop {
        let outcome = SwitchoverState::of(&standby.describe().await?, id);
        match outcome {
            SwitchoverState::Committed => break true,
            SwitchoverState::Aborted => break false,
            SwitchoverState::Overtaken => return Err(Error::Overtaken),
            SwitchoverState::Undecided if is_frozen => {
                clear_error(broker, began).await?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            SwitchoverState::Undecided => {
                freeze(broker, began, id).await?;
                is_frozen = true;
            }
        }
    };

    state::advance(broker, began, &|own| {
        own.switchover = None;
        own.error = None;
        if is_committed {
            own.set_role(StandbyRole::Following);
        } else {
            promotion::commit(own);
        }
        Ok(Vec::new())
    })
    .await?;
    tracing::info!(committed = is_committed, "planned promotion ended");
    Ok(())
}

/// An error takes this cluster out of a load balancer, through which the standby may have to copy the rest.
async fn clear_error(broker: &Broker, began: &Standby) -> Result {
    if state::read(broker)?.error.is_some() {
        state::advance(broker, began, &|own| {
            own.error = None;
            Ok(Vec::new())
        })
        .await?;
    }
    Ok(())
}

async fn freeze(broker: &Broker, began: &Standby, id: u64) -> Result {
    // Wait for clients to disconnect before freezing the queues, so that their last acknowledgements count and none can
    // fill an unreplicated queue later.
    await_no_clients(broker).await?;
    broker.queue_hosts().demote_queues(&state::groups(broker), began.epoch).await?;

    state::advance(broker, began, &|own| {
        own.switchover = Some(Switchover { id, deadline_ms: 0, is_frozen: true });
        own.error = None;
        Ok(Vec::new())
    })
    .await?;
    Ok(())
}

async fn await_no_clients(broker: &Broker) -> Result {
    for _ in 0..CLOSE_POLLS {
        let clients = connections::list(broker, QUERY_TIMEOUT).await;
        if !clients.unresponsive.is_empty() {
            break;
        }
        if !clients.items.iter().any(|client| broker.metadata().is_standby_vhost(&client.vhost)) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::ClientsRemain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primary_serves_again_only_while_the_standby_follows_and_follows_only_after_its_own_switchover() {
        let outcome = |role: StandbyRole, stored: Option<u64>| {
            let switchover = stored.map(|id| Switchover { id, ..Switchover::default() });
            SwitchoverState::of(&Description { role: role.into(), switchover, ..Description::default() }, 7)
        };
        assert_eq!(outcome(StandbyRole::Following, Some(7)), SwitchoverState::Undecided);
        assert_eq!(outcome(StandbyRole::Promoting, Some(7)), SwitchoverState::Undecided);
        assert_eq!(outcome(StandbyRole::Promoted, Some(7)), SwitchoverState::Committed);
        for other in [None, Some(8)] {
            assert_eq!(outcome(StandbyRole::Following, other), SwitchoverState::Aborted);
            assert_eq!(outcome(StandbyRole::Promoting, other), SwitchoverState::Overtaken);
            assert_eq!(outcome(StandbyRole::Promoted, other), SwitchoverState::Overtaken);
        }
    }
}

//! Promotion. Storing the role `Promoting` commits it, and whichever node leads then completes it.

use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::operations::Actor;
use warren_broker::{Broker, clock};
use warren_env::time::Instant;
use warren_management::standby::{remote_links, timestamp};
use warren_metastore::records::{Standby, StandbyDrill, StandbyOrigin, StandbyRole};

use crate::error::{Error, Result};
use crate::metadata::interim_suffix;
use crate::origin;
use crate::state::{self, POLL_INTERVAL};

/// How long a command waits for a promotion that it has committed.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);
const NOT_FENCED: &str = "nothing stops the other cluster from serving: keep clients away from it";
const IN_DRILL: &str =
    "this is a drill, and nothing is copied until you end it with `warren standby follow URL --discard`";
const AFTER_DRILL: &str = "this cluster was in a drill: what was consumed, published or deleted in it is not undone";
/// Objects that one warning names. The others are counted.
const MAX_NAMED: usize = 10;

/// A finished promotion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promotion {
    /// The cluster time up to which nothing is missing; 0 if there is none.
    pub complete_ms: u64,
    /// The primary had stopped by then, so nothing was lost.
    pub is_planned: bool,
    /// It is a rehearsal, and the primary goes on serving.
    pub is_drill: bool,
    /// What the operator still has to see to.
    pub warnings: Vec<String>,
}

impl Promotion {
    /// As the HTTP API and the command line give it to programs.
    pub fn to_json(&self) -> Value {
        json!({
            "complete_until": timestamp(self.complete_ms),
            "planned": self.is_planned,
            "drill": self.is_drill,
            "warnings": self.warnings,
        })
    }
}

/// Promotes without asking the primary. A repetition reports the same promotion. After a drill, it starts the links.
///
/// `force` is for a standby whose first copy is not complete, and for a primary that yields to a standby that is gone.
#[warren_env::boxed]
pub async fn promote(broker: &Broker, actor: &Actor, force: bool) -> Result<Promotion> {
    actor.require_administrator()?;
    state::fence(broker).await?;

    let was_drill = StandbyDrill::exists(&broker.metadata().tree());
    let vhosts = promoted_vhosts(broker)?;
    let committed = state::update(broker, &|standby| {
        match standby.role() {
            StandbyRole::Promoted if standby.epoch == 0 => return Err(Error::NotStandby),
            StandbyRole::Promoted | StandbyRole::Promoting => {}
            StandbyRole::Following if standby.complete_ms == 0 && !force => return Err(Error::Incomplete),
            StandbyRole::Yielding if !force => return Err(Error::Yielding),
            StandbyRole::Following | StandbyRole::Yielding => {
                // Clear the switchover. Otherwise a yielding primary would take this for its planned promotion, and
                // discard data that was not copied yet.
                standby.switchover = None;
                commit(standby);
            }
        }
        Ok(vec![StandbyDrill::clear()])
    })
    .await?;

    tracing::info!(%actor, force, "promoting the standby");
    let mut promotion = await_completion(broker, &committed, &vhosts).await?;
    let links = enumerate(&remote_links(broker, &vhosts));
    promotion.warnings.extend(links.map(|links| format!("these now move the live messages of other brokers: {links}")));
    promotion.warnings.extend(was_drill.then(|| AFTER_DRILL.to_owned()));
    Ok(promotion)
}

/// Promotes for a rehearsal, in which nothing connects to the brokers of production. It may be repeated.
#[warren_env::boxed]
pub async fn promote_for_drill(broker: &Broker, actor: &Actor, force: bool) -> Result<Promotion> {
    actor.require_administrator()?;
    state::fence(broker).await?;

    let vhosts = promoted_vhosts(broker)?;
    let committed = state::update(broker, &|standby| {
        let tree = broker.metadata().tree();
        match standby.role() {
            StandbyRole::Promoted | StandbyRole::Promoting if StandbyDrill::exists(&tree) => Ok(Vec::new()),
            StandbyRole::Promoted => Err(Error::NotStandby),
            StandbyRole::Promoting | StandbyRole::Yielding => Err(Error::Busy),
            StandbyRole::Following if standby.switchover.is_some() => Err(Error::Busy),
            StandbyRole::Following if standby.complete_ms == 0 && !force => Err(Error::Incomplete),
            StandbyRole::Following => {
                // Store the promotion and the drill record in one command, so that a crash cannot turn the drill into a
                // real promotion.
                commit(standby);
                Ok(vec![StandbyDrill { vhosts: Standby::vhosts(&tree) }.put()])
            }
        }
    })
    .await?;

    tracing::info!(%actor, force, "promoting the standby for a drill");
    let mut promotion = await_completion(broker, &committed, &vhosts).await?;
    let links = enumerate(&remote_links(broker, &vhosts));
    promotion.warnings.extend(links.map(|links| format!("these stay off until a promotion without --drill: {links}")));
    Ok(promotion)
}

/// The virtual hosts that are followed, or were until the last promotion.
pub(crate) fn promoted_vhosts(broker: &Broker) -> Result<Vec<String>> {
    let tree = broker.metadata().tree();
    Ok(if Standby::active(&tree).is_some() {
        Standby::vhosts(&tree)
    } else {
        StandbyOrigin::get(&tree)?.followed_vhosts
    })
}

/// The first of the items for a warning, or `None` if there are none.
pub(crate) fn enumerate(items: &[String]) -> Option<String> {
    let (named, others) = items.split_at(items.len().min(MAX_NAMED));
    let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
    (!named.is_empty()).then(|| named.join(", ") + more.as_str())
}

pub(crate) fn commit(standby: &mut Standby) {
    standby.set_role(StandbyRole::Promoting);
    standby.error = None;
}

pub(crate) async fn await_completion(broker: &Broker, committed: &Standby, vhosts: &[String]) -> Result<Promotion> {
    let deadline = Instant::now() + COMPLETION_TIMEOUT;
    loop {
        let standby = state::read(broker)?;
        if standby.role() != StandbyRole::Promoting {
            break;
        }
        if Instant::now() >= deadline {
            let reason = standby.error.unwrap_or_else(|| "see `warren diagnostics check_health`".to_owned());
            return Err(Error::PromotionPending { reason });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let is_planned = committed.switchover.is_some();
    let is_drill = StandbyDrill::exists(&broker.metadata().tree());
    let mut warnings = Vec::new();
    if !is_planned {
        warnings.push(if is_drill { IN_DRILL } else { NOT_FENCED }.to_owned());
    }
    warnings.extend(interim_names_warning(broker));

    // Skip these warnings for a primary that resumes after yielding, since it has kept all its messages.
    if committed.revision > 0 || committed.complete_ms > 0 {
        warnings.extend(uncovered_queues_warning(broker, vhosts)?);
        let others = enumerate(&committed.other_vhosts);
        warnings.extend(others.map(|others| format!("these vhosts of the old primary were not copied: {others}")));
    }
    Ok(Promotion { complete_ms: committed.complete_ms, is_planned, is_drill, warnings })
}

/// Names the queues that were promoted without their messages.
fn uncovered_queues_warning(broker: &Broker, vhosts: &[String]) -> Result<Option<String>> {
    let view = broker.metadata().projections().load();
    // Leave out queues that were declared after the promotion, since the command may be repeated later.
    let origin = StandbyOrigin::get(view.tree())?;
    let promoted_revision = if origin.own_revision > 0 { origin.own_revision } else { u64::MAX };

    let queues = vhosts.iter().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.queues());
    let mut names: Vec<String> = queues
        .filter(|queue| !queue.location().is_group() && queue.create_revision.0 <= promoted_revision)
        .map(|queue| format!("'{}' in vhost '{}'", queue.name, queue.vhost))
        .collect();
    names.sort_unstable();
    Ok(enumerate(&names)
        .map(|names| format!("these classic queues are not replicated, so they began empty here: {names}")))
}

/// No client knows of a queue that was promoted under its interim name.
fn interim_names_warning(broker: &Broker) -> Option<String> {
    let view = broker.metadata().projections().load();
    let queues: Vec<_> = view.queues().filter(|queue| queue.name.ends_with(&interim_suffix(queue.group))).collect();
    let first = queues.iter().min_by_key(|queue| queue.group)?;
    Some(format!(
        "queues that the primary had declared anew are here under other names ({} in all), such as '{}' in vhost '{}': \
         move their messages, then delete them",
        queues.len(),
        first.name,
        first.vhost
    ))
}

/// Promotes every queue, and only then opens the virtual hosts. It may be repeated.
pub(crate) async fn complete(broker: &Broker, began: &Standby) -> Result {
    let groups = state::groups(broker);
    // A primary that resumes after yielding has no complete time. It lacks no messages, so its promotion does not count
    // as unplanned.
    let is_unplanned = began.switchover.is_none() && began.complete_ms > 0;
    broker.queue_hosts().promote_queues(&groups, began.epoch, began.complete_ms, is_unplanned).await?;

    // Remove the primary's credentials. Keep the switchover, since the old primary may ask for its outcome at any later
    // time.
    state::advance(broker, began, &|standby| {
        // A primary that resumes after yielding has copied nothing, and keeps the origin that it had.
        let mut ops = vec![Standby::clear()];
        if standby.revision > 0 {
            ops.push(origin::at_promotion(&broker.metadata().projections().load(), standby)?.put());
        }

        *standby = Standby {
            role: StandbyRole::Promoted.into(),
            epoch: standby.epoch,
            complete_ms: standby.complete_ms,
            measured_ms: clock::now_ms(),
            switchover: standby.switchover.take(),
            ..Standby::default()
        };
        Ok(ops)
    })
    .await?;

    tracing::info!(queues = groups.len(), complete_until = timestamp(began.complete_ms), "standby promoted");
    Ok(())
}

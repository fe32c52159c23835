//! Reads and changes the standby's record. Every change is a compare-and-set, which fences a former leader's work.

use std::time::Duration;

use warren_broker::metadata::WriteError;
use warren_broker::{Broker, clock};
use warren_metastore::machine::Write;
use warren_metastore::records::{Standby, StandbyRole};
use warren_metastore::tree::{AbortCode, MetaError, Op};
use warren_proto::ids::GroupId;

use crate::error::{Error, Result};
use crate::protocol::Scope;

/// Interval at which a command or the service looks for the next step.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Long enough for an election.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a change that keeps losing races with the follower's writes.
const ATTEMPTS: usize = 64;

/// Changes the record, and returns what else the same command does. It runs again after a lost race.
type Change<'a> = dyn Fn(&mut Standby) -> Result<Vec<Op>> + Sync + 'a;

/// The record as this node knows it. A cluster that never was a standby counts as promoted, in epoch 0.
pub fn read(broker: &Broker) -> Result<Standby> {
    Ok(Standby::get(&broker.metadata().tree())?.map(|stored| stored.record).unwrap_or_default())
}

/// Waits until this node knows all that the cluster has decided.
pub async fn fence(broker: &Broker) -> Result {
    Ok(broker.metadata().fence(FENCE_TIMEOUT).await?)
}

pub fn check_supported(broker: &Broker) -> Result {
    // Refuse the legacy store: its tables can diverge between nodes, so its revisions cannot be compared.
    if broker.metadata().is_legacy() { Err(Error::LegacyStore) } else { Ok(()) }
}

/// Applies a change, and returns the new record.
pub async fn update(broker: &Broker, change: &Change<'_>) -> Result<Standby> {
    for _ in 0..ATTEMPTS {
        let stored = Standby::get(&broker.metadata().tree())?;
        let mut ops = vec![Standby::require_unchanged(stored.as_ref().map(|stored| stored.mod_revision))];
        let mut standby = stored.map(|stored| stored.record).unwrap_or_default();
        ops.extend(change(&mut standby)?);
        ops.push(standby.put());

        match broker.metadata().write(Write::new(ops)).await {
            Ok(_) => return Ok(standby),
            Err(WriteError::Refused(MetaError::Aborted { code: AbortCode::InUse })) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Error::Superseded)
}

/// The same, unless the role or the epoch are no longer those of `began`.
pub async fn advance(broker: &Broker, began: &Standby, change: &Change<'_>) -> Result<Standby> {
    update(broker, &|standby| if is_same_phase(standby, began) { change(standby) } else { Err(Error::Superseded) })
        .await
}

pub fn is_same_phase(one: &Standby, other: &Standby) -> bool {
    one.role == other.role && one.epoch == other.epoch
}

/// The record with which a new epoch begins.
pub fn next_epoch(previous: &Standby, role: StandbyRole, cluster: u64, all_vhosts: bool) -> Standby {
    let epoch = clock::now_ms().max(previous.epoch + 1);
    Standby { role: role.into(), epoch, cluster, all_vhosts, ..Standby::default() }
}

pub fn switchover_id(standby: &Standby) -> Option<u64> {
    standby.switchover.as_ref().map(|switchover| switchover.id)
}

pub fn scope(broker: &Broker, standby: &Standby) -> Scope {
    Scope { vhosts: Standby::vhosts(&broker.metadata().tree()), all: standby.all_vhosts }
}

/// The replicated queues of the claimed virtual hosts, in order.
pub fn groups(broker: &Broker) -> Vec<GroupId> {
    let view = broker.metadata().projections().load();
    let vhosts = Standby::vhosts(view.tree());
    let queues = vhosts.iter().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.queues());
    let mut groups: Vec<GroupId> =
        queues.filter(|queue| queue.location().is_group()).map(|queue| queue.group).collect();
    groups.sort_unstable();
    groups
}

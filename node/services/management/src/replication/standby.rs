//! The state of a warm standby. It comes from the metadata, so any node can tell it, also without the primary.

use jiff::Timestamp;
use serde::Serialize;
use warren_broker::{Broker, clock};
use warren_metastore::projections::View;
use warren_metastore::records::{Standby, StandbyDrill, StandbyRole};
use warren_proto::ids::GroupId;

use crate::Result;

/// The age at which a stored lag measurement is stale. The follower stores one twice a second unless it is stuck.
const MEASUREMENT_LIFETIME_MS: u64 = 3000;
/// The most uncovered queues (whose messages are not copied) that are listed by name. Further ones are only counted.
const MAX_NAMED: usize = 100;

/// What a cluster does as a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
pub enum State {
    /// It is no standby.
    Primary,
    /// Its first copy is not complete.
    Copying,
    /// It can be promoted.
    Following,
    /// Its latest attempt to follow failed, or takes long.
    Disconnected,
    /// The primary has lost data, and an operator must decide.
    Halted,
    /// It is being promoted.
    Promoting,
    /// It was the primary, and waits for the planned promotion of its standby.
    Yielding,
}

impl From<State> for &'static str {
    fn from(state: State) -> Self {
        match state {
            State::Primary => "primary",
            State::Copying => "copying",
            State::Following => "following",
            State::Disconnected => "disconnected",
            State::Halted => "halted",
            State::Promoting => "promoting",
            State::Yielding => "yielding",
        }
    }
}

/// How far a standby is behind.
#[derive(Debug, Clone, Serialize)]
pub struct Lag {
    /// What the standby is doing.
    pub state: State,
    /// How much of the primary's latest work a promotion would lose. During the first copy, the time since it began.
    pub lag_seconds: f64,
    /// What the copies lacked at the last contact.
    pub lag_bytes: u64,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

impl Lag {
    /// `None` if the cluster is no standby.
    pub fn read(broker: &Broker) -> Option<Self> {
        Standby::active(&broker.metadata().tree()).map(|standby| Lag::at(&standby, clock::now_ms()))
    }

    fn at(standby: &Standby, now_ms: u64) -> Self {
        let measured_ms = standby.measured_ms.max(standby.epoch);
        let is_fresh = now_ms.saturating_sub(measured_ms) < MEASUREMENT_LIFETIME_MS;
        let state = match standby.role() {
            StandbyRole::Promoted => return Lag { state: State::Primary, lag_seconds: 0.0, lag_bytes: 0, error: None },
            StandbyRole::Promoting => State::Promoting,
            StandbyRole::Yielding => State::Yielding,
            StandbyRole::Following if standby.is_halted => State::Halted,
            StandbyRole::Following if standby.error.is_some() => State::Disconnected,
            StandbyRole::Following if standby.complete_ms == 0 => State::Copying,
            StandbyRole::Following if is_fresh => State::Following,
            StandbyRole::Following => State::Disconnected,
        };

        let until_ms = if is_fresh { measured_ms } else { now_ms };
        let lag_ms = until_ms.saturating_sub(standby.complete_ms.max(standby.epoch));
        Lag { state, lag_seconds: lag_ms as f64 / 1000.0, lag_bytes: standby.lag_bytes, error: standby.error.clone() }
    }
}

/// During a drill, for how many seconds nothing has been copied.
pub(crate) fn drill_lag_seconds(broker: &Broker) -> Option<f64> {
    let tree = broker.metadata().tree();
    let standby = Standby::get(&tree).ok()?.filter(|_| StandbyDrill::exists(&tree))?;
    Some(clock::now_ms().saturating_sub(standby.complete_ms.max(standby.epoch)) as f64 / 1000.0)
}

/// All that `warren standby status` shows.
#[derive(Debug, Clone, Serialize)]
pub struct Status {
    /// The state and the lag.
    #[serde(flatten)]
    pub lag: Lag,
    /// The addresses of the other cluster.
    pub upstream: Vec<String>,
    /// The followed virtual hosts.
    pub vhosts: Vec<String>,
    /// Whether new ones are followed too.
    pub all_vhosts: bool,
    /// The time up to which nothing is missing. It stays after a promotion.
    pub complete_until: Option<String>,
    /// The number of queues and streams whose messages are copied.
    pub queue_count: usize,
    /// The first few copied queues that are catching up or stuck.
    pub behind: Vec<Behind>,
    /// The first of the durable queues whose messages are not copied.
    pub uncovered_queues: Vec<QueueName>,
    /// The number of durable queues whose messages are not copied.
    pub uncovered_queue_count: usize,
    /// The first of the primary's virtual hosts that are not followed.
    pub uncovered_vhosts: Vec<String>,
    /// Whether the cluster was promoted for a drill.
    pub drill: bool,
    /// The shovels and upstreams that a promotion starts and a drill keeps off, as text.
    pub remote_links: Vec<String>,
}

/// A queue in a [`Status`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct QueueName {
    /// Its virtual host.
    pub vhost: String,
    /// Its name there.
    pub name: String,
}

/// A queue whose copy does not follow the primary's log.
#[derive(Debug, Clone, Serialize)]
pub struct Behind {
    /// The queue's virtual host and name.
    #[serde(flatten)]
    pub queue: QueueName,
    /// `catching_up`, `no_leader`, `no_leader_on_primary`, `deleted_on_primary` or `needs_upgrade`.
    pub state: String,
    /// The bytes that the copy lacks.
    pub lag_bytes: u64,
}

/// The status, also of a cluster that is no standby.
pub fn status(broker: &Broker) -> Result<Status> {
    let view = broker.metadata().projections().load();
    let standby = Standby::get(view.tree())?.map(|stored| stored.record).unwrap_or_default();
    let vhosts = Standby::vhosts(view.tree());

    let mut queue_count = 0;
    let mut uncovered_queues = Vec::new();
    for queue in vhosts.iter().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.queues()) {
        if queue.location().is_group() {
            queue_count += 1;
        } else {
            uncovered_queues.push(QueueName { vhost: queue.vhost.to_string(), name: queue.name.to_string() });
        }
    }
    let uncovered_queue_count = uncovered_queues.len();
    uncovered_queues.sort_unstable();
    uncovered_queues.truncate(MAX_NAMED);

    let drill = StandbyDrill::get(view.tree())?;
    let remote_links = remote_links(broker, drill.as_ref().map_or(&vhosts, |drill| &drill.vhosts));

    Ok(Status {
        drill: drill.is_some(),
        remote_links,
        lag: Lag::at(&standby, clock::now_ms()),
        behind: behind(&view, &standby),
        complete_until: timestamp(standby.complete_ms),
        upstream: standby.addresses,
        all_vhosts: standby.all_vhosts,
        uncovered_vhosts: standby.other_vhosts,
        vhosts,
        queue_count,
        uncovered_queues,
        uncovered_queue_count,
    })
}

/// The shovels and upstreams of these virtual hosts that connect to another broker. A promoted standby would start
/// them, and so move that broker's messages.
pub fn remote_links(broker: &Broker, vhosts: &[String]) -> Vec<String> {
    let shovels = broker.parameters().extension().filter(|_| !vhosts.is_empty());
    shovels.map(|shovels| shovels.remote_links(vhosts)).unwrap_or_default()
}

/// Whether a load balancer should send its requests to this cluster. During a planned switchover, the old primary still
/// counts while it is in touch with its standby, because the standby copies the remaining data through that balancer.
pub fn is_primary(broker: &Broker) -> bool {
    Lag::read(broker).is_none_or(|lag| lag.state == State::Yielding && lag.error.is_none())
        && !StandbyDrill::exists(&broker.metadata().tree())
}

fn behind(view: &View, standby: &Standby) -> Vec<Behind> {
    let named = standby.behind.iter().filter_map(|behind| {
        let target = view.queue_of_group(GroupId(behind.group))?;
        let queue = QueueName { vhost: target.vhost.to_string(), name: target.name.to_string() };
        Some(Behind { queue, state: behind.state.clone(), lag_bytes: behind.lag_bytes })
    });
    named.collect()
}

/// A cluster time by this node's wall clock, in RFC 3339. `None` for 0, which means never.
pub fn timestamp(cluster_ms: u64) -> Option<String> {
    let time = Timestamp::from_millisecond(clock::to_wall(cluster_ms).try_into().ok()?).ok()?;
    (cluster_ms > 0).then(|| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_grows_once_the_follower_stops_measuring() {
        let role = StandbyRole::Following.into();
        let standby = Standby { role, epoch: 1000, complete_ms: 9750, measured_ms: 10_000, ..Standby::default() };
        let seen = |standby: &Standby, now_ms| {
            let lag = Lag::at(standby, now_ms);
            (lag.state, lag.lag_seconds)
        };
        assert_eq!(seen(&standby, 10_400), (State::Following, 0.25));
        assert_eq!(seen(&standby, 70_000), (State::Disconnected, 60.25));
        assert_eq!(seen(&Standby { complete_ms: 0, ..standby }, 10_400), (State::Copying, 9.0));
    }
}

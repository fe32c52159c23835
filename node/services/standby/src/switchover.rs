//! The standby's part of a planned promotion: a two-phase commit that the standby decides.
//!
//! 1. The standby stores a new [`Switchover`], and asks the primary to [yield](crate::yielding).
//! 2. The primary closes its clients and freezes its queues.
//! 3. The standby copies the rest. It then commits by storing `Promoting`, or aborts by removing the switchover.
//! 4. The primary asks for the outcome until it gets one, and then follows or serves again.
//!
//! The primary never decides by a timeout, so the two never serve at once. If the command dies, the standby's follower
//! aborts at the stored deadline.

use std::time::Duration;

use warren_broker::operations::Actor;
use warren_broker::{Broker, clock};
use warren_management::Listening;
use warren_metastore::records::{Standby, StandbyRole, Switchover};

use crate::error::{Error, Result};
use crate::heartbeat;
use crate::link::{Remote, Urls};
use crate::promotion::{self, Promotion};
use crate::protocol::{Call, Yield};
use crate::state::{self, POLL_INTERVAL};

/// The longest that the primary's clients are kept out by an attempt that fails.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the command waits for the primary to act on the outcome.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(20);
const STILL_YIELDING: &str =
    "the old primary does not follow yet; it serves no clients, and follows once it reaches this cluster";

/// What a planned promotion does if queues that are not copied have messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uncovered {
    /// It leaves the roles as they are.
    Refuse,
    /// It goes on, and those messages are lost.
    Accept,
}

impl Uncovered {
    async fn check(self, broker: &Broker, began: &Standby, primary: &Remote) -> Result {
        match self {
            Uncovered::Refuse => primary.call(Call::CheckCovered(state::scope(broker, began))).await.map(drop),
            Uncovered::Accept => Ok(()),
        }
    }
}

/// Where the primary probably reaches this node: the primary's own URL, with this node's host and port.
///
/// Users are copied, so the credentials hold here too. `None` without a listener for the same scheme.
pub fn own_url(broker: &Broker, listeners: &[Listening]) -> Option<String> {
    let mut url = Urls::unseal(broker, &state::read(broker).ok()?).ok()?.first().clone();
    let listener = listeners.iter().find(|listener| listener.protocol == url.scheme())?;
    url.set_host(Some(broker.name().split_once('@')?.1)).ok()?;
    url.set_port(Some(listener.port)).ok()?;
    Some(url.into())
}

/// Swaps the roles of the two clusters with nothing lost, or leaves them as they are.
///
/// The standby has `timeout` to catch up before the primary is stopped, and the same again afterwards.
#[warren_env::boxed]
pub async fn promote_planned(
    broker: &Broker,
    actor: &Actor,
    own_urls: Vec<String>,
    uncovered: Uncovered,
    timeout: Duration,
) -> Result<Promotion> {
    actor.require_administrator()?;
    state::fence(broker).await?;
    let began = state::read(broker)?;
    match began.role() {
        StandbyRole::Promoting | StandbyRole::Promoted if began.switchover.is_some() => {
            return promotion::await_completion(broker, &began, &promotion::promoted_vhosts(broker)?).await;
        }
        StandbyRole::Promoted | StandbyRole::Yielding => return Err(Error::NotStandby),
        StandbyRole::Promoting => return Err(Error::Busy),
        StandbyRole::Following if began.is_halted => return Err(Error::PrimaryLostData),
        StandbyRole::Following if began.complete_ms == 0 => return Err(Error::Incomplete),
        StandbyRole::Following if own_urls.is_empty() => return Err(Error::NoOwnUrl),
        StandbyRole::Following => {}
    }

    // Run these checks first, so that a refusal comes before any client is disconnected.
    // A link that is in plain text already may stay so when its direction is reversed.
    let is_exposed = Urls::unseal(broker, &began)?.are_exposed();
    let own_urls = Urls::admit(&own_urls, |_| is_exposed).map_err(|error| match error {
        Error::Plaintext { address } => Error::PlaintextWayBack { address },
        error => error,
    })?;
    let primary = Remote::of(broker, &began)?;
    primary.describe().await?;
    uncovered.check(broker, &began, &primary).await?;

    // Catch up first. That also proves that every queue has a leader in both clusters: a queue without one would keep
    // the primary from reopening.
    let timeout = timeout.min(MAX_TIMEOUT);
    tokio::time::timeout(timeout, catch_up(broker)).await.map_err(|_| Error::Behind)??;

    let id = begin(broker, &began, timeout).await?;
    tracing::info!(%actor, ?uncovered, "planned promotion started");
    let prepared = tokio::time::timeout(timeout, prepare(broker, &began, &primary, id, &own_urls, uncovered)).await;
    let prepared = prepared.unwrap_or(Err(Error::SwitchoverTimeout));

    let vhosts = Standby::vhosts(&broker.metadata().tree());
    let heartbeat_ms = heartbeat::last_ms(broker, began.cluster).unwrap_or_default();
    let decided = decide(broker, &began, id, prepared.is_ok()).await?;
    if decided.role() == StandbyRole::Following {
        let error = prepared.err().unwrap_or(Error::SwitchoverTimeout);
        tracing::warn!(%error, "planned promotion called off");
        await_role(&primary, StandbyRole::Promoted).await;
        return Err(error);
    }

    let mut promotion = promotion::await_completion(broker, &decided, &vhosts).await?;

    // Also take a call from the old primary as proof that it follows. It may not be possible to ask it, because load
    // balancers do not route to a standby.
    let has_called = async {
        while !heartbeat::last_ms(broker, began.cluster).is_ok_and(|last_ms| last_ms > heartbeat_ms) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let is_followed = tokio::select! {
        biased;
        () = has_called => true,
        is_following = await_role(&primary, StandbyRole::Following) => is_following,
    };
    if !is_followed {
        promotion.warnings.push(STILL_YIELDING.to_owned());
    }
    Ok(promotion)
}

/// Stores a switchover, or takes over that of a command that has died. Returns its id.
async fn begin(broker: &Broker, began: &Standby, timeout: Duration) -> Result<u64> {
    let stored = state::advance(broker, began, &|standby| {
        let id = state::switchover_id(standby).unwrap_or_else(warren_env::random::id);
        let deadline_ms = clock::now_ms() + timeout.as_millis() as u64;
        standby.switchover = Some(Switchover { id, deadline_ms, is_frozen: false });
        Ok(Vec::new())
    })
    .await?;
    state::switchover_id(&stored).ok_or(Error::Superseded)
}

/// Returns once the primary has stopped, and this cluster has all that it had.
async fn prepare(
    broker: &Broker,
    began: &Standby,
    primary: &Remote,
    id: u64,
    own_urls: &Urls,
    uncovered: Uncovered,
) -> Result {
    let scope = state::scope(broker, began);
    let request = Yield { scope, switchover: id, cluster: broker.cluster().id, urls: own_urls.texts() };
    primary.call(Call::Yield(request)).await?;

    // Poll until the primary has frozen its queues, ignoring errors, since one of its nodes may fail meanwhile. The
    // caller bounds the wait.
    loop {
        let switchover = primary.describe().await.ok().and_then(|primary| primary.switchover);
        if switchover.is_some_and(|switchover| switchover.id == id && switchover.is_frozen) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // Clients may have filled an unreplicated queue since the first check.
    uncovered.check(broker, began, primary).await?;
    catch_up(broker).await?;

    // Wait for a second checkpoint. By then all deferred deletions are applied, and no copy keeps a dead letter that it
    // would send again.
    catch_up(broker).await
}

/// Waits until this cluster has all that the primary has now.
async fn catch_up(broker: &Broker) -> Result {
    let now_ms = clock::now_ms();
    while state::read(broker)?.complete_ms <= now_ms {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Commits or aborts, unless the switchover was aborted already.
async fn decide(broker: &Broker, began: &Standby, id: u64, is_prepared: bool) -> Result<Standby> {
    state::advance(broker, began, &|standby| {
        if state::switchover_id(standby) == Some(id) {
            if is_prepared {
                promotion::commit(standby);
            } else {
                standby.switchover = None;
            }
        }
        Ok(Vec::new())
    })
    .await
}

/// Returns whether the other cluster took the role in time.
async fn await_role(other: &Remote, role: StandbyRole) -> bool {
    let wait = async {
        while !other.describe().await.is_ok_and(|other| other.role() == role) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(OUTCOME_TIMEOUT, wait).await.is_ok()
}

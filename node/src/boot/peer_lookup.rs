//! Asks DNS or a registry for the nodes of the cluster.

use warren_broker::membership::dns::{self, DnsError};
use warren_broker::membership::formation::Peer;
use warren_broker::membership::reset_or_join::{Founder, ended_founders};
use warren_discovery::{Applicant, Registration, RegistryError};
use warren_management::Process;

use crate::admin::state::NodeState;

/// Why a lookup gave no list.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// Makes one lookup. `None` if the configuration itself names the peers.
pub async fn look_up(state: &NodeState) -> Result<Option<Vec<Peer>>, LookupError> {
    let settings = &state.configuration.settings;
    let own = state.own();
    if let Some(hostname) = &settings.cluster.dns {
        return Ok(Some(dns::discover(hostname, &own.name, settings.peer.port).await?));
    }

    let Some(registry) = settings.cluster.registry.clone() else { return Ok(None) };
    Ok(Some(tokio::task::spawn_blocking(move || registry.open(&own)?.peers()).await??))
}

/// Starts to keep the node in its registry, if it has one. Fails only if the settings are unusable.
pub fn register(state: &NodeState) -> Result<Option<Registration>, RegistryError> {
    let cluster = &state.configuration.settings.cluster;
    let Some(registry) = &cluster.registry else { return Ok(None) };

    let own = state.own();
    let node = Applicant {
        identity: key_value(&Founder { name: own.name.clone(), incarnation: state.identity.incarnation }),
        founder: state.identity.cluster.as_ref().map(|cluster| key_value(&Founder::of(cluster))),
        ended: ended_founders(&state.data()).iter().map(key_value).collect(),
        registers: cluster.registers,
        target_size: state.configuration.settings.expected_nodes(),
    };
    Ok(Some(Registration::start(registry.open(&own)?, node)))
}

/// The value of the founder key of a cluster that this node formed.
pub fn key_value(founder: &Founder) -> String {
    format!("{} {:016x}", founder.name, founder.incarnation)
}

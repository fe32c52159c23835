//! Joining a cluster that an operator names by one of its nodes.
//!
//! All checks come before the node deletes anything. The cluster first admits the new member as a non-voter, and only
//! then does the node record that it will drop its data. A node that dies in between is unchanged, and the command can
//! be repeated: the cluster replaces the member that never arrived.
//!
//! Start scripts repeat `join_cluster` on members whose app is stopped, and the cluster may lack a majority precisely
//! because those members are stopped. So without a majority, a node that has joined before counts as a member, unless
//! the named node's list of nodes lacks it.

use std::time::Duration;

use warren_metastore::machine::Machine;
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::formation::{self, Hello, NoHello, Peer};
use super::identity_file::{Cluster, NodeIdentity};
use super::removal::{self, MembershipQuery};
use super::reset_or_join::PendingResetOrJoin;
use crate::feature_flags::inventory::{INCOMPATIBLE_FLAGS, INCOMPATIBLE_VERSION};
use crate::feature_flags::{Inventory, lock_for_join};
use crate::peer_calls::UNREADABLE;

/// Pause before the cluster is asked again to take the node in.
const PAUSE: Duration = Duration::from_millis(300);

/// Why a node did not join. Nothing was changed on it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The node was told to join itself.
    #[error("cannot_cluster_node_with_itself: node {0} cannot join itself")]
    Itself(String),
    /// Nobody replies there, or another node does.
    #[error("node {name} is unreachable at {address}")]
    Unreachable {
        /// The node that was named.
        name: String,
        /// Where it was looked for.
        address: String,
    },
    /// One side rejected the other's secret or certificate.
    #[error("authentication failed: {0}")]
    AuthenticationFailed(String),
    /// The named node is still starting, and belongs to no cluster yet.
    #[error("node {0} belongs to no cluster yet")]
    NoCluster(String),
    /// The node must leave its current cluster first.
    #[error("already_clustered: this node belongs to a cluster with others; it leaves that with stop_app and reset")]
    Clustered,
    /// This node's version or feature flags are incompatible with the cluster's.
    #[error("{0}")]
    Incompatible(String),
    /// The cluster cannot admit a node now, usually because it has no majority.
    #[error("the metadata store of {name}'s cluster timed out; it may have lost its majority: {reason}")]
    NoMajority {
        /// The node that was named.
        name: String,
        /// What it said.
        reason: String,
    },
}

/// The result of a successful [`join`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Joined {
    /// The node is a member of that cluster.
    Already,
    /// The cluster has admitted the node. The caller stores this and restarts the process.
    Now(PendingResetOrJoin),
}

/// A cluster that this node may join.
#[derive(Debug)]
pub struct Target {
    cluster: Cluster,
    contacts: Vec<Peer>,
}

/// Has the cluster of `member` take this node in. `peers`: the other nodes of this node's cluster, as last known.
/// `flags`: the feature flags that the node would have once its data is deleted.
#[warren_env::boxed]
pub async fn join(
    identity: &NodeIdentity,
    peers: &[Peer],
    flags: &Inventory,
    me: &Peer,
    member: &Peer,
    timeout: Duration,
    transport: &Transport,
) -> Result<Joined, JoinError> {
    let Some(Target { cluster, mut contacts }) = check(identity, peers, me, member, transport).await? else {
        return Ok(Joined::Already);
    };
    let no_majority = |reason: String| JoinError::NoMajority { name: member.name.clone(), reason };
    let uid = warren_env::random::id();

    // Lock the cluster's feature flags during the join, so that no flag is enabled that this node may not know.
    let turn = lock_for_join(flags.clone(), transport, CallTarget::Address(member.address.clone()));
    let _turn = match tokio::time::timeout(timeout, turn).await {
        Ok(Ok(held)) => held,
        Ok(Err(CallError::Failed { code, message })) if code == INCOMPATIBLE_FLAGS || code == INCOMPATIBLE_VERSION => {
            return Err(JoinError::Incompatible(message));
        }
        Ok(Err(error)) => return Err(no_majority(error.to_string())),
        Err(_) => {
            return Err(no_majority(format!("feature flags are being changed there for longer than {timeout:?}")));
        }
    };

    let incarnation = warren_env::random::id();
    let new = NodeIdentity { name: me.name.clone(), incarnation, cluster: None, has_databases: false };
    let mut why = format!("no reply within {timeout:?}");
    let taken = async {
        // Retry, since the cluster makes one membership change at a time and another may be under way.
        while let Err(reason) = formation::join(&new, me, uid, false, &[member], transport).await {
            why = reason.to_string();
            tokio::time::sleep(PAUSE).await;
        }
    };
    if tokio::time::timeout(timeout, taken).await.is_err() {
        return Err(no_majority(why));
    }

    contacts.retain(|contact| contact.name != me.name && contact.name != member.name);
    contacts.push(member.clone());
    Ok(Joined::Now(PendingResetOrJoin::member(&me.name, incarnation, Cluster { uid, ..cluster }, contacts)))
}

/// The checks of [`join`], which change nothing. Returns `None` if this node is a member of that cluster already.
#[warren_env::boxed]
pub async fn check(
    identity: &NodeIdentity,
    peers: &[Peer],
    me: &Peer,
    member: &Peer,
    transport: &Transport,
) -> Result<Option<Target>, JoinError> {
    if member.name == me.name {
        return Err(JoinError::Itself(me.name.clone()));
    }

    let is_peer = peers.iter().any(|peer| peer.name == member.name);
    let hello = match formation::ask(member, transport).await {
        Ok(hello) => hello,
        Err(NoHello::Incompatible(why)) => return Err(JoinError::Incompatible(why)),
        Err(NoHello::AuthenticationFailed(reason)) => return Err(JoinError::AuthenticationFailed(reason)),
        Err(NoHello::Unknown) if is_peer => return Ok(None),
        Err(NoHello::Unknown) => {
            return Err(JoinError::Unreachable { name: member.name.clone(), address: member.address.clone() });
        }
    };
    let Some(cluster) = hello.cluster.clone() else {
        // A known peer without a cluster has lost its disk, and is waiting to rejoin this node's cluster. There is
        // nothing for this node to join.
        return if is_peer { Ok(None) } else { Err(JoinError::NoCluster(member.name.clone())) };
    };

    let no_majority = |reason: String| JoinError::NoMajority { name: member.name.clone(), reason };
    let known = identity.cluster.as_ref().filter(|own| own.id == cluster.id).map(|own| own.uid);
    let question =
        MembershipQuery { cluster: cluster.id, member: known.unwrap_or_else(warren_env::random::id), from: me.clone() };
    // The member replies only after a consistent read, so a reply also proves that its cluster has a majority.
    let status = match removal::ask(member, &question, transport).await {
        Ok(status) => status,
        Err(CallError::Failed { code, .. }) if code == UNREADABLE => {
            return Err(JoinError::Incompatible(format!("failed to decode the reply from {}", member.name)));
        }
        Err(_) if known.is_some() && !has_forgotten(member, me, transport).await => return Ok(None),
        Err(CallError::Failed { message, .. }) => return Err(no_majority(message)),
        Err(error) => return Err(no_majority(error.to_string())),
    };

    if status.belongs {
        return Ok(None);
    }
    if !peers.is_empty() && known.is_none() {
        return Err(JoinError::Clustered);
    }

    check_compatible(&hello)?;
    Ok(Some(Target { cluster, contacts: status.nodes }))
}

/// Whether `member` has a list of its cluster's nodes that lacks `me`. It is asked anew, since it may have been
/// replaying its log before.
async fn has_forgotten(member: &Peer, me: &Peer, transport: &Transport) -> bool {
    formation::ask(member, transport)
        .await
        .is_ok_and(|hello| !hello.nodes.is_empty() && !hello.nodes.contains(&me.name))
}

/// Whether this binary can read a cluster's metadata.
fn check_compatible(hello: &Hello) -> Result<(), JoinError> {
    let supported = *Machine::VERSIONS.end();
    if hello.metadata_version > supported.0 {
        return Err(JoinError::Incompatible(format!(
            "the metadata of {}'s cluster has machine version {}, and this node supports {} at most: upgrade it first",
            hello.name, hello.metadata_version, supported.0
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_newer_metadata_is_not_joined() {
        let supported = Machine::VERSIONS.end().0;
        let hello = |metadata_version| Hello {
            name: "a@h".to_owned(),
            incarnation: 1,
            cluster: None,
            metadata_version,
            begins_with: Default::default(),
            enabled: None,
            nodes: Default::default(),
            founder: None,
        };
        check_compatible(&hello(supported)).unwrap();
        assert!(matches!(check_compatible(&hello(supported + 1)), Err(JoinError::Incompatible(_))));
    }
}

//! Keeps a node's records in the registry, and tells a blank node (one without a cluster) which peers to contact and
//! whether it may form the cluster.
//!
//! A blank node creates the founder key only after the key has been absent for ten seconds. If the registry has lost
//! its data, that wait gives the members of a running cluster time to restore the key.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use warren_cluster::membership::discovery::Listing;
use warren_env::blocking;
use warren_env::time::Instant;

use crate::{Registry, RegistryError};

/// The longest pause between two rounds. It is far below the usual TTL, because it bounds how long a registry that has
/// lost its data hides the cluster.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// How long a working registry must have had no founder key before a blank node creates it. In that time, each member
/// of an existing cluster finishes a request that timed out, and makes a further round.
const VACANCY: Duration = Duration::from_secs(10);
/// Interval between repeated log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How long a node that stops waits for the registry. Its record expires anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The node that registers.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// Its value for the founder key. It names the data directory too, so a founder that lost its disk is no founder.
    pub identity: String,
    /// The identity of its cluster's founder, if it belongs to a cluster already.
    pub founder: Option<String>,
    /// The values that the founder key may have from a cluster that ended with a reset of this node.
    pub ended: Vec<String>,
    /// False if a scheduler writes the node's record.
    pub registers: bool,
    /// How many nodes the registry must list before this one may form a new cluster.
    pub target_size: usize,
}

/// The task that talks to the registry. Dropping it removes the node's record in the background.
pub struct Registration {
    founder: watch::Sender<Option<String>>,
    listing: watch::Receiver<Listing>,
    task: JoinHandle<()>,
}

impl Registration {
    /// Starts the task. A registry that fails is logged and tried again for ever.
    pub fn start(registry: Arc<dyn Registry>, node: Applicant) -> Self {
        let (founder, membership) = watch::channel(node.founder.clone());
        let (listings, listing) = watch::channel(Listing::default());
        let task = tokio::spawn(run(Rounds::new(registry, node), membership, listings));
        Registration { founder, listing, task }
    }

    /// What cluster formation needs. It is kept up to date until the node is a member.
    pub fn listing(&self) -> watch::Receiver<Listing> {
        self.listing.clone()
    }

    /// Notes that the node has formed or joined the cluster whose founder has this identity.
    pub fn set_member(&self, founder: String) {
        self.founder.send_replace(Some(founder));
    }

    /// Removes the node's record. The founder key stays.
    pub async fn stop(self) {
        drop(self.founder);
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.task).await;
    }
}

async fn run(mut rounds: Rounds, mut membership: watch::Receiver<Option<String>>, listings: watch::Sender<Listing>) {
    let interval = ROUND_INTERVAL.min(rounds.registry.ttl() / 3);
    loop {
        rounds.node.founder.clone_from(&membership.borrow_and_update());
        let now = Instant::now();
        let Ok((listing, returned)) = blocking::spawn(move || (rounds.run(now), rounds)).await else { return };
        rounds = returned;
        if let Some(listing) = listing {
            listings.send_replace(listing);
        }

        if let Ok(Err(_stopped)) = tokio::time::timeout(interval, membership.changed()).await {
            break;
        }
    }

    if rounds.has_registered
        && let Ok(Err(error)) = blocking::spawn(move || rounds.registry.deregister()).await
    {
        tracing::warn!(%error, "failed to deregister the node");
    }
}

/// What the task remembers from one round to the next.
struct Rounds {
    registry: Arc<dyn Registry>,
    node: Applicant,
    /// Whether this process has written its record. That of an earlier process may have other settings.
    has_registered: bool,
    /// Since when every round has succeeded and found no founder key and enough nodes.
    vacant_since: Option<Instant>,
    logged_at: Option<Instant>,
}

impl Rounds {
    fn new(registry: Arc<dyn Registry>, node: Applicant) -> Self {
        Rounds { registry, node, has_registered: false, vacant_since: None, logged_at: None }
    }

    /// Makes one round of requests. Returns a listing if they succeed and the node is blank.
    fn run(&mut self, now: Instant) -> Option<Listing> {
        self.try_run(now).unwrap_or_else(|error| {
            // Restart the wait for a missing founder key, since existing members may have been unable to restore it
            // too.
            self.vacant_since = None;
            if self.may_log(now) {
                tracing::warn!(%error, "peer discovery failed, retrying");
            }
            None
        })
    }

    fn try_run(&mut self, now: Instant) -> Result<Option<Listing>, RegistryError> {
        if self.node.registers && !(self.has_registered && self.registry.renew()?) {
            // Restart the wait for a missing founder key: the registry may just have lost its data, and existing
            // members need time to restore the key.
            self.vacant_since = None;
            self.registry.register()?;
            self.has_registered = true;
        }

        let mut founder = self.registry.founder()?;
        if let Some(ended) = founder.as_ref().filter(|value| self.node.ended.contains(value)) {
            self.registry.delete_founder(ended)?;
            tracing::info!(key = self.registry.founder_key(), "deleted the founder key of the cluster that was reset");
            founder = self.registry.founder()?;
        }

        if let Some(own_founder) = &self.node.founder {
            // Restore a missing founder key. All members write the same value, so that the cluster's last node
            // recognises the key when it is reset.
            if founder.is_none() {
                self.registry.create_founder(own_founder)?;
            }
            return Ok(None);
        }

        // A registry that has lost its data looks like a new one for as long as no member reaches it. Only the number
        // of blank nodes tells a first start from the addition of a node. A scheduler may list a lone node only once
        // that has booted, so the node always counts at least itself.
        let peers = self.registry.peers()?;
        let has_enough_nodes = peers.len().max(1) >= self.node.target_size;
        if founder.is_none() && !has_enough_nodes && self.may_log(now) {
            tracing::info!(
                registered = peers.len(),
                target_cluster_size_hint = self.node.target_size,
                "waiting for more nodes to register before forming a new cluster; \
                 cluster_formation.target_cluster_size_hint says how many"
            );
        }

        self.vacant_since = (founder.is_none() && has_enough_nodes).then(|| self.vacant_since.unwrap_or(now));
        if self.vacant_since.is_some_and(|since| now >= since + VACANCY) {
            self.registry.create_founder(&self.node.identity)?;
            self.vacant_since = None;
            founder = self.registry.founder()?;
        }

        let may_form = founder.as_ref() == Some(&self.node.identity);
        if founder.is_some() && !may_form && self.may_log(now) {
            let key = self.registry.founder_key();
            tracing::info!(
                ?founder,
                key,
                "waiting for the registered cluster; delete the key if it is permanently lost"
            );
        }
        Ok(Some(Listing { peers, may_form, lacks_nodes: founder.is_none() && !has_enough_nodes }))
    }

    fn may_log(&mut self, now: Instant) -> bool {
        let is_due = self.logged_at.is_none_or(|last| now >= last + LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use warren_cluster::membership::formation::Peer;

    use super::*;

    #[derive(Default)]
    struct Records {
        founder: Option<String>,
        has_node: bool,
        listed: usize,
        is_down: bool,
    }

    impl Registry for Mutex<Records> {
        fn peers(&self) -> Result<Vec<Peer>, RegistryError> {
            let peer = |number: usize| Peer { name: format!("mq@h{number}"), address: format!("h{number}:25672") };
            Ok((0..self.lock().listed).map(peer).collect())
        }
        fn register(&self) -> Result<(), RegistryError> {
            self.lock().has_node = true;
            Ok(())
        }
        fn renew(&self) -> Result<bool, RegistryError> {
            Ok(self.lock().has_node)
        }
        fn deregister(&self) -> Result<(), RegistryError> {
            unreachable!()
        }
        fn ttl(&self) -> Duration {
            unreachable!()
        }
        fn founder_key(&self) -> String {
            "founder".into()
        }
        fn founder(&self) -> Result<Option<String>, RegistryError> {
            let records = self.lock();
            if records.is_down { Err(RegistryError::Malformed("JSON")) } else { Ok(records.founder.clone()) }
        }
        fn create_founder(&self, value: &str) -> Result<(), RegistryError> {
            self.lock().founder.get_or_insert_with(|| value.to_owned());
            Ok(())
        }
        fn delete_founder(&self, value: &str) -> Result<(), RegistryError> {
            self.lock().founder.take_if(|founder| founder == value);
            Ok(())
        }
    }

    /// A node as a function: it makes a round at the given second, and says whether it may form the cluster.
    fn node(registry: &Arc<Mutex<Records>>, identity: &str, is_member: bool) -> impl FnMut(u64) -> bool + use<> {
        rounds_of(registry, Applicant { founder: is_member.then(|| "founder".into()), ..applicant(identity) })
    }

    fn applicant(identity: &str) -> Applicant {
        Applicant { identity: identity.into(), founder: None, ended: Vec::new(), registers: true, target_size: 1 }
    }

    fn rounds_of(registry: &Arc<Mutex<Records>>, node: Applicant) -> impl FnMut(u64) -> bool + use<> {
        let mut rounds = Rounds::new(Arc::<Mutex<Records>>::clone(registry), node);
        let start = Instant::now();
        move |second| rounds.run(start + Duration::from_secs(second)).is_some_and(|listing| listing.may_form)
    }

    #[test]
    fn only_the_first_blank_node_may_form_the_cluster_also_after_its_restart() {
        let registry = Arc::default();
        assert_eq!([0, 9, 10].map(node(&registry, "a", false)), [false, false, true]);
        assert_eq!([0, 10, 1000].map(node(&registry, "b", false)), [false; 3]);
        assert!(node(&registry, "a", false)(0));
    }

    #[test]
    fn a_member_restores_a_lost_founder_key_before_a_blank_node_takes_it() {
        let registry = Arc::default();
        let mut blank = node(&registry, "blank", false);
        assert!(!blank(0));
        assert!(!node(&registry, "member", true)(0));
        assert!(!blank(1000));
        assert_eq!(registry.lock().founder.as_deref(), Some("founder"));
    }

    #[test]
    fn a_node_that_was_reset_deletes_the_key_of_the_cluster_that_it_ended_and_no_other() {
        let reset = || Applicant { ended: vec!["old".into()], ..applicant("new") };
        let with_key =
            |value: &str| Arc::new(Mutex::new(Records { founder: Some(value.into()), ..Records::default() }));
        assert_eq!([0, 9, 10].map(rounds_of(&with_key("old"), reset())), [false, false, true]);
        assert_eq!([0, 10, 1000].map(rounds_of(&with_key("other"), reset())), [false; 3]);
    }

    #[test]
    fn fewer_blank_nodes_than_the_target_size_never_form_a_cluster() {
        let registry = Arc::new(Mutex::new(Records { listed: 2, ..Records::default() }));
        let mut blank = rounds_of(&registry, Applicant { target_size: 3, ..applicant("blank") });
        assert_eq!([0, 10, 1000].map(&mut blank), [false; 3]);
        assert_eq!(registry.lock().founder, None);

        // The third node may be a member that is about to restore the key, so the wait begins only now.
        registry.lock().listed = 3;
        assert_eq!([1001, 1010, 1011].map(blank), [false, false, true]);
    }

    #[test]
    fn an_outage_or_a_loss_of_data_restarts_the_wait() {
        let registry = Arc::default();
        let mut blank = node(&registry, "blank", false);
        assert!(!blank(0));

        registry.lock().is_down = true;
        assert!(!blank(8));
        registry.lock().is_down = false;
        assert!(!blank(12));

        *registry.lock() = Records::default();
        assert_eq!([22, 31, 32].map(blank), [false, false, true]);
    }
}

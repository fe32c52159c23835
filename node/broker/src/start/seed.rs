//! The metadata that a node writes at boot.

use std::time::Duration;

use warren_auth::PasswordHash;
use warren_cluster::metadata::WriteError;
use warren_env::time::Instant;
use warren_metastore::records::{self, HashingAlgorithm, User, Vhost};
use warren_metastore::tree::Tree;
use warren_proto::ids::Incarnation;

use super::StartError;
use crate::config::DEFAULT_PASSWORD;
use crate::node::Broker;

/// How long a boot repeats its writes to the legacy store.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// How long a node that has joined a new cluster waits for a founder to create the defaults.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(20);
const FOUNDER_POLL: Duration = Duration::from_millis(20);

fn is_blank(tree: &Tree) -> bool {
    Vhost::list(tree).is_ok_and(|vhosts| vhosts.is_empty())
        && User::list(tree).is_ok_and(|users| users.is_empty())
        && records::Cluster::internal_id(tree).is_ok_and(|id| id.is_none())
}

impl Broker {
    /// Makes the writes of a boot. The legacy store fails a write at once if it loses its majority during the commit, which
    /// must not end the boot. So the writes are repeated, which is safe for all of them.
    pub(super) async fn write_boot_metadata(&self) -> Result<(), StartError> {
        let began = Instant::now();
        loop {
            match self.try_boot_writes().await {
                Err(StartError::Defaults(WriteError::Timeout))
                    if self.metadata.is_legacy() && began.elapsed() < RETRY_TIME => {}
                result => return result,
            }
        }
    }

    async fn try_boot_writes(&self) -> Result<(), StartError> {
        self.seed_metadata().await?;
        // A restart ends maintenance mode.
        if self.maintenance.is_in_maintenance() {
            self.maintenance.end_maintenance().await?;
        }
        Ok(())
    }

    /// Lets a founder create the defaults first. A node that joins often has no credentials in its configuration, and
    /// would create `guest` while the founder still hashes its password.
    async fn await_founder(&self) {
        if self.cluster().initial_members.iter().any(|member| member.name == self.config.name) {
            return;
        }
        let began = Instant::now();
        while is_blank(&self.metadata.tree()) && began.elapsed() < FOUNDER_TIMEOUT {
            tokio::time::sleep(FOUNDER_POLL).await;
        }
    }

    /// Everybody knows the default password, so a slow hash would only delay the boot and each node's first login.
    async fn hash_of_default_user(&self) -> PasswordHash {
        let password = &self.config.defaults.pass;
        if password == DEFAULT_PASSWORD && self.config.passwords.hashing == HashingAlgorithm::PBKDF2_SHA256 {
            return PasswordHash::compute(HashingAlgorithm::Sha256, password.as_bytes());
        }
        self.accounts.hash_password(password).await
    }

    /// Writes this node's record and, in a new cluster, the default user and virtual host.
    async fn seed_metadata(&self) -> Result<(), StartError> {
        let record = records::Node {
            name: self.config.name.as_str().into(),
            id: self.me,
            incarnation: Incarnation(self.incarnation),
            address: self.config.peer_address.clone(),
            machine_version: self.config.queues.machine_version.0,
            tags: self.config.node_tags.iter().map(|(key, value)| format!("{key}={value}")).collect(),
            ..records::Node::default()
        };
        self.metadata.write(record.put()).await?;

        self.await_founder().await;

        let tree = self.metadata.tree();
        // Replace the cluster's tags by those in this node's configuration, even if it has none. The node that started
        // last thus decides.
        if records::Cluster::tags(&tree).ok().as_ref() != Some(&self.config.cluster_tags) {
            self.metadata.write(records::Cluster::set_tags(&self.config.cluster_tags)).await?;
        }

        if !is_blank(&tree) {
            return Ok(());
        }

        let id = records::Cluster::create_internal_id(&format!("{:016x}", self.cluster().id));
        let generate = || records::Cluster::generate_name(&self.cluster().initial_members[0].name, self.cluster().id);
        let name = self.config.cluster_name.clone().unwrap_or_else(generate);
        let founded = id.and(records::Cluster::set_name(&name));

        // Definitions that are imported at boot take the place of the default user and virtual host.
        if self.config.loads_definitions {
            return match self.metadata.write(founded).await {
                Ok(_) | Err(WriteError::Refused(_)) => Ok(()),
                Err(error) => Err(error.into()),
            };
        }

        let tags = self.config.defaults.tags.clone();
        let mut user = User { name: self.config.defaults.user.as_str().into(), tags, ..User::default() };
        self.hash_of_default_user().await.give_to(&mut user);
        let [configure, write, read] = self.config.defaults.permissions.clone();
        let permission = records::Permission {
            user: self.config.defaults.user.as_str().into(),
            vhost: self.config.defaults.vhost.as_str().into(),
            configure,
            write,
            read,
            ..records::Permission::default()
        };
        let vhost = self.accounts.new_vhost(Vhost::named(&self.config.defaults.vhost)).await;

        // Create the defaults in one command, which succeeds only once: several nodes of a new cluster get here at the
        // same time.
        let defaults = founded.and(user.create()).and(vhost).and(permission.set());
        match self.metadata.write(defaults).await {
            Ok(_) => {
                tracing::info!(user = self.config.defaults.user, "default user created");
                Ok(())
            }
            Err(WriteError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

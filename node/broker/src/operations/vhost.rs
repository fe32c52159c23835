//! Creating virtual hosts, with what the configuration gives to new ones.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use warren_auth::PasswordHash;
use warren_metastore::machine::Write;
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{OperatorPolicy, Parameter, Permission, Policy, Unknown, User, Vhost};
use warren_policy::{Kind, mirroring_notes, uses_mirroring};

use super::policy::{LIMITS, MAX_CONNECTIONS, MAX_QUEUES, PolicySpec, SetError, VHOST_LIMITS, checked_except};
pub use crate::config::vhost_defaults::{DefaultLimits, DefaultPolicy, DefaultUser, VhostDefaults};
use crate::operations::admin::Accounts;

impl DefaultPolicy {
    /// An operator policy for the virtual hosts whose names match. The virtual host in `spec` is ignored.
    pub fn new(vhosts: String, spec: PolicySpec) -> Result<Self, SetError> {
        Ok(DefaultPolicy { vhosts, policy: checked_except(Kind::Operator, spec, &[])? })
    }

    /// The regular expression on the names of virtual hosts.
    pub fn vhosts(&self) -> &str {
        &self.vhosts
    }

    /// The policy, without a virtual host.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Whether it has `ha-*` keys that ask for mirrors.
    pub fn mirrors(&self) -> bool {
        uses_mirroring(&self.policy.definition)
    }
}

fn matches(pattern: &str, vhost: &Vhost) -> bool {
    ResourcePattern::new(pattern).matches(&vhost.name)
}

impl VhostDefaults {
    /// The write that creates a virtual host with its defaults. If it exists, the write fails with `MismatchingNode`
    /// and changes nothing. `hashes` has the passwords of its users, by their names.
    pub fn create(&self, mut vhost: Vhost, hashes: &BTreeMap<String, PasswordHash>) -> Write {
        let limits = self.limits.iter().find(|limits| matches(&limits.vhosts, &vhost));
        if let Some(limits) = limits {
            vhost.max_connections = limits.max_connections;
            vhost.max_queues = limits.max_queues;
        }

        let mut write = vhost.create(None);
        if let Some(limits) = limits.and_then(|limits| limits.parameter(&vhost)) {
            write = write.and(limits.set());
        }
        for default in self.operator_policies.iter().filter(|default| matches(&default.vhosts, &vhost)) {
            let policy = Policy { vhost: vhost.name.clone(), ..default.policy.clone() };
            write = write.and(OperatorPolicy(policy).set());
        }
        for default in self.users.iter().filter(|default| matches(&default.vhosts, &vhost)) {
            write = write
                .and(default.user(hashes.get(&default.name)).create_if_absent())
                .and(default.permission(&vhost).set());
        }
        write
    }
}

impl DefaultLimits {
    /// The limits as lists show them.
    fn parameter(&self, vhost: &Vhost) -> Option<Parameter> {
        let limits = [(MAX_CONNECTIONS, self.max_connections), (MAX_QUEUES, self.max_queues)];
        let limits: Map<String, Value> =
            limits.into_iter().filter_map(|(name, limit)| Some((name.to_owned(), limit?.into()))).collect();
        (!limits.is_empty()).then(|| Parameter {
            vhost: vhost.name.clone(),
            component: VHOST_LIMITS.into(),
            name: LIMITS.into(),
            value: Value::Object(limits),
            unknown: Unknown::default(),
        })
    }
}

impl DefaultUser {
    fn user(&self, hash: Option<&PasswordHash>) -> User {
        let mut user = User { name: self.name.as_str().into(), tags: self.tags.clone(), ..User::default() };
        if let Some(hash) = hash {
            hash.give_to(&mut user);
        }
        user
    }

    fn permission(&self, vhost: &Vhost) -> Permission {
        let [configure, write, read] = self.permissions.clone();
        let user = self.name.as_str().into();
        let unknown = Unknown::default();
        Permission { user, vhost: vhost.name.clone(), configure, write, read, unknown }
    }
}

impl Accounts {
    /// Creates a virtual host; see [`VhostDefaults::create`]. As in an import, `ha-*` keys that would not be honoured
    /// are left out with a warning.
    pub(crate) async fn new_vhost(&self, vhost: Vhost) -> Write {
        let mut defaults = self.config.defaults.new_vhosts.clone();
        let nodes: Vec<_> = self.metadata.nodes().iter().map(|node| node.id).collect();
        for default in &mut defaults.operator_policies {
            if !default.mirrors() || !matches(&default.vhosts, &vhost) {
                continue;
            }
            let Policy { name, definition, .. } = &mut default.policy;
            if let Err(reason) = warren_replication::mirroring::check_enabled(&self.flags, &self.metadata) {
                tracing::warn!(policy = %name, vhost = %vhost.name, %reason, "left the ha-* keys out of a default policy");
                definition.retain(|key, _| !key.starts_with("ha-"));
            }
            for note in mirroring_notes(definition, &nodes) {
                tracing::warn!(policy = %name, vhost = %vhost.name, "{note}");
            }
        }

        defaults.operator_policies.retain(|default| !default.policy.definition.is_empty());

        let mut hashes = BTreeMap::new();
        for default in &defaults.users {
            if let Some(password) = &default.password
                && matches(&default.vhosts, &vhost)
            {
                hashes.insert(default.name.clone(), self.hash_password(password).await);
            }
        }
        defaults.create(vhost, &hashes)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_metastore::machine::{Machine, Meta};
    use warren_metastore::tree::{MetaError, Tree};
    use warren_proto::ids::Reference;

    use super::*;

    fn defaults() -> VhostDefaults {
        let limits = |vhosts: &str, max_connections, max_queues| DefaultLimits {
            vhosts: vhosts.to_owned(),
            max_connections,
            max_queues,
        };
        let spec = |name: &str| PolicySpec {
            vhost: String::new(),
            name: name.to_owned(),
            pattern: "^amq\\.".to_owned(),
            apply_to: "all".to_owned(),
            priority: 0,
            definition: json!({"expires": 1000}),
        };
        let user = |name: &str, password: Option<&str>| DefaultUser {
            vhosts: "^shop".to_owned(),
            name: name.to_owned(),
            password: password.map(str::to_owned),
            tags: vec!["monitoring".to_owned()],
            permissions: ["".to_owned(), "^w".to_owned(), ".*".to_owned()],
        };
        VhostDefaults {
            limits: vec![limits("^shop", Some(10), None), limits(".*", Some(20), Some(30))],
            operator_policies: vec![
                DefaultPolicy::new("^shop".to_owned(), spec("first")).unwrap(),
                DefaultPolicy::new("".to_owned(), spec("never")).unwrap(),
                DefaultPolicy::new("eu$".to_owned(), spec("second")).unwrap(),
            ],
            users: vec![user("new", Some("secret")), user("old", Some("other")), user("silent", None)],
        }
    }

    fn apply(machine: &mut Machine, index: u64, write: &Write) -> Result<(), MetaError> {
        let meta = Meta { reference: Reference::new(index, 0), ts_ms: 0, version: *Machine::VERSIONS.start() };
        machine.apply(meta, &write.to_bytes(None)).reply.map(drop)
    }

    fn policies(tree: &Tree, vhost: &str) -> Vec<String> {
        OperatorPolicy::list(tree, vhost).unwrap().iter().map(|policy| policy.name.to_string()).collect()
    }

    #[test]
    fn a_new_vhost_gets_the_first_limits_and_all_policies_and_users_that_are_for_it() {
        let mut machine = Machine::default();
        let defaults = defaults();
        let old = User::with_password("old", b"kept", [1; 4], Vec::new());
        apply(&mut machine, 1, &old.create()).unwrap();
        let hash = |password: &str| PasswordHash::compute(Default::default(), password.as_bytes());
        let hashes = BTreeMap::from([("new".to_owned(), hash("secret")), ("old".to_owned(), hash("other"))]);
        apply(&mut machine, 2, &defaults.create(Vhost::named("shop-eu"), &hashes)).unwrap();
        apply(&mut machine, 3, &defaults.create(Vhost::named("other"), &hashes)).unwrap();
        let tree = &machine.tree();
        let limits = |name: &str| {
            let vhost = Vhost::get(tree, name).unwrap().unwrap();
            let shown = Parameter::get(tree, name, VHOST_LIMITS, LIMITS).unwrap().unwrap().record.value;
            (vhost.max_connections, vhost.max_queues, shown)
        };
        assert_eq!(limits("shop-eu"), (Some(10), None, json!({"max-connections": 10})));
        assert_eq!(limits("other"), (Some(20), Some(30), json!({"max-connections": 20, "max-queues": 30})));
        assert_eq!(
            (policies(tree, "shop-eu"), policies(tree, "other")),
            (vec!["first".into(), "second".into()], vec![])
        );
        let user = |name: &str| User::get(tree, name).unwrap().unwrap();
        assert!(user("new").verify(b"secret") && user("new").has_tag("monitoring"));
        assert!(user("old").verify(b"kept") && !user("old").has_tag("monitoring"), "a user that exists stays as it is");
        assert!(user("silent").password_hash.is_empty());
        for name in ["new", "old", "silent"] {
            let permission = Permission::get(tree, "shop-eu", name).unwrap().unwrap();
            assert_eq!([&permission.configure, &permission.write, &permission.read], ["", "^w", ".*"]);
        }
        assert!(Permission::list(tree, "other").unwrap().is_empty());
    }

    #[test]
    fn a_vhost_that_exists_stays_as_it_is() {
        let mut machine = Machine::default();
        apply(&mut machine, 1, &VhostDefaults::default().create(Vhost::named("shop"), &BTreeMap::new())).unwrap();
        assert!(apply(&mut machine, 2, &defaults().create(Vhost::named("shop"), &BTreeMap::new())).is_err());
        assert_eq!(Vhost::get(&machine.tree(), "shop").unwrap().unwrap().max_connections, None);
        assert!(User::get(&machine.tree(), "new").unwrap().is_none());
    }
}

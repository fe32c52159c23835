//! Checks that the policymaker who writes a shovel, an upstream or a federation policy could move those messages itself.
//!
//! An end in this cluster has the rights of the user in its URI, or else all rights, so its author needs the permissions
//! that the end uses. An end with a host logs in like any client, except that it connects from a node of this cluster.
//! Administrators are not checked, since they can give themselves every permission.

use serde_json::Value;
use warren_broker::access::{IMPERSONATOR, Names, Permission, Principal, Resource, is_subscriber_name};
use warren_broker::extension::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_broker::{Broker, BrokerError, LoopbackPolicy};
use warren_client::Uri;
use warren_metastore::records::{ApplyTo, Hold, Invalid, Parameter, Policy, QueueKind, Stored, UpstreamQueue};
use warren_proto::amqp091::FieldValue;
use warren_proto::ids::Reference;

use crate::Settings;
use crate::end::Protocol;
use crate::federation::{Upstream, Upstreams, asks_to_move};
use crate::job::{Key, Kind};
use crate::shovel::{Shovel, Side, Terminus};

/// Why the author may not write a definition.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("{uri}: {cause}")]
    InUri { uri: String, cause: Box<Forbidden> },
    #[error("only an administrator may set the key move or all-queues")]
    Move,
    #[error("only administrators may name files of the node")]
    Files,
    #[error("only administrators may use the auth_mechanism external or anonymous")]
    Mechanism,
    #[error("a user name or password cannot have a NUL byte")]
    NulInLogin,
    #[error(
        "only administrators may have a node use a login that is restricted to localhost, such as the guest of a URI \
         without a user: name another user in the URI"
    )]
    Loopback,
    #[error("access to vhost '{0}' refused. A URI without a path means the vhost '/', and amqp:///NAME names another")]
    Vhost(String),
    #[error("access is refused, and the cause is hidden, since it may show part of a password")]
    Hidden,
    #[error(transparent)]
    Permission(#[from] BrokerError),
    #[error("{cause}. An end whose URI names its author, as in amqp://USER@/VHOST, runs with that user's permissions")]
    OfLocalEnd { cause: BrokerError },
    #[error("only administrators may forward from queue '{0}', which belongs to a subscriber or an exchange")]
    ReservedQueue(String),
    #[error(
        "policy '{0}' could federate the queues of MQTT or STOMP subscribers from this cluster: narrow its pattern, or \
         name yourself in the upstream's URI"
    )]
    Subscribers(String),
    #[error("forwarding messages with another user's user_id requires the {IMPERSONATOR} tag")]
    UserId,
    #[error("an element that sets queue or exchange needs a uri of its own, unless an administrator writes it")]
    BorrowedLogin,
    #[error("a set gives this upstream another login, so only an administrator may change its queue or exchange")]
    LoginOfSet,
    #[error(
        "queue '{0}' was filled with another login, and would be drained to the new destination: delete the shovel, \
         and define it again once that queue is gone"
    )]
    Backlog(String),
    #[error("policy '{policy}' takes messages from it, and {cause}")]
    Federated { policy: String, cause: BrokerError },
    #[error(transparent)]
    Metadata(#[from] Invalid),
}

type Checked = Result<(), Forbidden>;

/// A user without the tag `administrator` who writes a definition in a virtual host.
pub struct Author<'a> {
    pub broker: &'a Broker,
    pub settings: &'a Settings,
    pub user: &'a Principal,
    pub vhost: &'a str,
}

impl Author<'_> {
    /// A value that cannot be parsed passes, since its validation then names its problems.
    pub async fn check_parameter(&self, draft: &Parameter) -> Checked {
        let Parameter { component, name, value, .. } = draft;
        if **component == *SHOVEL {
            let Ok(shovel) = Shovel::parse(value) else { return Ok(()) };
            return self.check_shovel(name, &shovel).await;
        }
        if asks_to_move(value) {
            return Err(Forbidden::Move);
        }

        let mut parameters = self.parameters()?;
        if **component == *UPSTREAM && redirects_login_of_set(&parameters, draft) {
            return Err(Forbidden::LoginOfSet);
        }
        parameters.retain(|stored| stored.component != *component || stored.name != *name);
        parameters.push(Stored { record: draft.clone(), create_revision: Reference(0), mod_revision: Reference(0) });

        let upstreams = Upstreams::new(&parameters);
        if **component == *UPSTREAM {
            self.check_upstream(value).await?;
        } else {
            for element in value.as_array().into_iter().flatten() {
                self.check_element(element, upstreams.as_ref()).await?;
            }
        }

        // The links of existing policies start at once, and publish whatever the upstream gives them.
        for policy in Policy::list(&self.broker.metadata().tree(), self.vhost)? {
            let mut selected = upstreams.as_ref().map(|all| all.select(&policy.definition)).unwrap_or_default();
            if **component == *UPSTREAM {
                selected.retain(|(upstream, _)| **upstream == **name);
            } else if policy.definition.get(UPSTREAM_SET).is_none_or(|set| *set != **name) {
                selected.clear();
            }
            selected.iter().try_for_each(|(_, definition)| self.check_subscribers(&policy, definition))?;
            if !selected.is_empty() {
                let checked = self.broker.access().check_federated(self.user, &policy).await;
                checked.map_err(|cause| Forbidden::Federated { policy: policy.name.to_string(), cause })?;
            }
        }
        Ok(())
    }

    /// Checks the upstreams that a policy selects. The broker checks the queues and exchanges that the policy federates.
    pub async fn check_policy(&self, policy: &Policy) -> Checked {
        let parameters = self.parameters()?;
        let selected = Upstreams::new(&parameters).map(|all| all.select(&policy.definition)).unwrap_or_default();
        for (_, definition) in selected {
            self.check_borrowed(&definition).await?;
            self.check_subscribers(policy, &definition)?;
        }
        Ok(())
    }

    async fn check_shovel(&self, name: &str, shovel: &Shovel) -> Checked {
        let Shovel { source, destination, .. } = shovel;
        for uri in &source.uris {
            self.check_end(source.protocol, uri, self.check_source(source, &uri.vhost)).await?;
        }
        for uri in &destination.uris {
            self.check_end(destination.protocol, uri, self.check_destination(destination, &uri.vhost)).await?;
        }
        if passes_other_user_ids(shovel, &self.user.name) && !self.user.has_tag(IMPERSONATOR) {
            return Err(Forbidden::UserId);
        }
        self.check_backlogs(name, shovel).await
    }

    /// Checks one URI. `permissions` checks what an end in this cluster does with it.
    async fn check_end(&self, protocol: Protocol, uri: &Uri, permissions: impl Future<Output = Checked>) -> Checked {
        let checked = if !protocol.is_local(uri) {
            check_login(&self.broker.config().loopback, uri)
        } else if self.broker.access().check_vhost_access(self.user, &uri.vhost).await.is_err() {
            Err(Forbidden::Vhost(uri.vhost.clone()))
        } else if self.runs_as_author(uri) {
            Ok(())
        } else {
            // This holds with another user's password too, which an editor gets back without having seen it.
            permissions.await.map_err(|cause| match cause {
                Forbidden::Permission(cause) => Forbidden::OfLocalEnd { cause },
                other => other,
            })
        };
        checked.map_err(|cause| {
            let cause = Box::new(if uri.ambiguous { Forbidden::Hidden } else { cause });
            Forbidden::InUri { uri: uri.to_string(), cause }
        })
    }

    /// Whether an end in this cluster has the author's rights, so that each of its operations is checked when it happens.
    fn runs_as_author(&self, uri: &Uri) -> bool {
        uri.given.user && uri.user == *self.user.name && uri.password.is_empty() && self.user.is_internal()
    }

    async fn check_source(&self, side: &Side, vhost: &str) -> Checked {
        let access = self.broker.access();
        match side.terminus.resolved() {
            Terminus::Queue(queue) => {
                self.check_read(vhost, &queue).await?;
                self.check_declaration(side, vhost, &queue).await
            }
            Terminus::Exchange { name, key } => {
                access.check_source(self.user, vhost, &name.unwrap_or_default(), &key.unwrap_or_default()).await?;
                Ok(access.check_dead_letter_target(self.user, vhost, &side.queue_arguments).await?)
            }
            // Parsing refuses such an address for an end in this cluster.
            Terminus::Address(_) => Ok(()),
        }
    }

    async fn check_destination(&self, side: &Side, vhost: &str) -> Checked {
        let access = self.broker.access();
        match side.terminus.resolved() {
            Terminus::Queue(queue) => {
                access.check_target(self.user, vhost, "", Some(&queue)).await?;
                self.check_declaration(side, vhost, &queue).await
            }
            // A key in the definition does not replace the keys in a message's `CC` header.
            Terminus::Exchange { name: Some(name), .. } => {
                Ok(access.check_target(self.user, vhost, &name, None).await?)
            }
            Terminus::Exchange { name: None, .. } => {
                Ok(access.check_exchanges(self.user, vhost, Permission::Write, &Names::all()).await?)
            }
            Terminus::Address(_) => Ok(()),
        }
    }

    async fn check_read(&self, vhost: &str, name: &str) -> Checked {
        match self.broker.metadata().queue(vhost, name) {
            Some(queue) => Ok(self.broker.topology().check_read(self.user, &queue).await?),
            // Reading such a queue takes more than the permission on its name, and the rest cannot be checked yet.
            None if is_subscriber_name(name) || Hold::of_queue(name, QueueKind::Quorum).is_some() => {
                Err(Forbidden::ReservedQueue(name.to_owned()))
            }
            None => Ok(self.broker.access().check(self.user, vhost, Permission::Read, Resource::Queue(name)).await?),
        }
    }

    /// Checks what a shovel needs to declare its queue.
    async fn check_declaration(&self, side: &Side, vhost: &str, queue: &str) -> Checked {
        if side.predeclared.unwrap_or(self.settings.predeclared) {
            return Ok(());
        }
        let access = self.broker.access();
        if self.broker.metadata().queue(vhost, queue).is_none() {
            access.check(self.user, vhost, Permission::Configure, Resource::Queue(queue)).await?;
        }
        if side.queue_arguments.get("x-dead-letter-exchange").is_some() {
            self.check_read(vhost, queue).await?;
        }
        Ok(access.check_dead_letter_target(self.user, vhost, &side.queue_arguments).await?)
    }

    /// A shovel [drains its former queues](crate::former) with their recorded logins, but to its present destination.
    async fn check_backlogs(&self, name: &str, shovel: &Shovel) -> Checked {
        let id = Key::shovel(Kind::Dynamic, self.vhost, name).id();
        let mut records = UpstreamQueue::of_shovels(&self.broker.metadata().tree())?;
        records.retain(|record| record.link == id);

        for record in records {
            let definition = serde_json::from_str(&record.definition).unwrap_or_default();
            let Ok(former) = Shovel::parse(&self.broker.parameters().uri_cipher().decrypt(definition)) else {
                continue;
            };
            if is_same_place(&former.destination, &shovel.destination) {
                continue;
            }
            for uri in &former.source.uris {
                if former.source.protocol.is_local(uri) {
                    self.check_end(former.source.protocol, uri, self.check_source(&former.source, &uri.vhost)).await?;
                } else if !has_only_logins_of(&shovel.source, &former.source) {
                    return Err(Forbidden::Backlog(record.queue.clone()));
                }
            }
        }
        Ok(())
    }

    async fn check_upstream(&self, definition: &Value) -> Checked {
        let Ok(upstream) = Upstream::parse(definition, self.vhost) else { return Ok(()) };
        self.check_trust(definition)?;
        for uri in &upstream.uris {
            self.check_end(Protocol::Amqp091, uri, self.check_upstream_vhost(definition, &uri.vhost)).await?;
        }
        Ok(())
    }

    async fn check_element(&self, element: &Value, upstreams: Option<&Upstreams<'_>>) -> Checked {
        let resolved = upstreams.and_then(|all| all.resolve(element)).map(|(_, definition)| definition);
        if element.get("uri").is_some() {
            let mut own = element.as_object().cloned().unwrap_or_default();
            own.remove("upstream");
            // The element is checked alone too, in case the keys that it inherits cannot be parsed.
            self.check_upstream(&own.into()).await?;
            return self.check_upstream(&resolved.unwrap_or_default()).await;
        }

        // The upstream's author may have confined its login to one queue or exchange.
        if element.get("queue").or(element.get("exchange")).is_some() {
            return Err(Forbidden::BorrowedLogin);
        }
        self.check_trust(element)?;
        self.check_borrowed(&resolved.unwrap_or_default()).await
    }

    /// Checks the use of a stored upstream. Its author has lent its login to the virtual host, but a URI of this cluster
    /// without a user is no login: it has all rights.
    async fn check_borrowed(&self, definition: &Value) -> Checked {
        let Ok(upstream) = Upstream::parse(definition, self.vhost) else { return Ok(()) };
        for uri in upstream.uris.iter().filter(|uri| Protocol::Amqp091.is_local(uri) && !uri.given.user) {
            self.check_end(Protocol::Amqp091, uri, self.check_upstream_vhost(definition, &uri.vhost)).await?;
        }
        Ok(())
    }

    /// Links read whichever names the policies federate, and declare them with the downstream's arguments, which can
    /// forward to any exchange. So an upstream in this cluster uses all permissions in its virtual host.
    async fn check_upstream_vhost(&self, definition: &Value, vhost: &str) -> Checked {
        let access = self.broker.access();
        let all = Names::all();
        for permission in [Permission::Read, Permission::Write, Permission::Configure] {
            access.check_queues(self.user, vhost, permission, &all).await?;
            access.check_exchanges(self.user, vhost, permission, &all).await?;
        }
        match definition["queue"].as_str() {
            Some(queue) => self.check_read(vhost, queue).await,
            None => Ok(()),
        }
    }

    /// Refuses a policy that could federate a subscriber's queue from this cluster. No permission opens such a queue, but a
    /// link would read it on behalf of any downstream queue with the same name.
    fn check_subscribers(&self, policy: &Policy, definition: &Value) -> Checked {
        let Ok(upstream) = Upstream::parse(definition, self.vhost) else { return Ok(()) };
        let has_other_rights =
            upstream.uris.iter().any(|uri| Protocol::Amqp091.is_local(uri) && !self.runs_as_author(uri));
        let reads_same_names =
            policy.apply_to != ApplyTo::Exchanges && definition["queue"].as_str().is_none_or(str::is_empty);
        if has_other_rights && reads_same_names && Names::matching(&policy.pattern).may_be_of_subscribers() {
            return Err(Forbidden::Subscribers(policy.name.to_string()));
        }
        Ok(())
    }

    fn check_trust(&self, definition: &Value) -> Checked {
        let trusts = definition.get("trust-user-id").is_some_and(|trust| *trust != false);
        if trusts && !self.user.has_tag(IMPERSONATOR) { Err(Forbidden::UserId) } else { Ok(()) }
    }

    /// The virtual host's parameters, with their URIs in plain text.
    fn parameters(&self) -> Result<Vec<Stored<Parameter>>, Invalid> {
        let mut parameters = Parameter::list(&self.broker.metadata().tree(), self.vhost)?;
        for parameter in &mut parameters {
            parameter.record.value = self.broker.parameters().uri_cipher().decrypt(parameter.record.value.take());
        }
        Ok(parameters)
    }
}

/// Refuses a login that works for a node but not for the author. The host does not matter, since any name can resolve
/// to the node's own address by the time that it connects.
fn check_login(loopback: &LoopbackPolicy, uri: &Uri) -> Checked {
    if uri.tls_options.iter().any(|(key, _)| key.ends_with("file")) {
        return Err(Forbidden::Files);
    }
    // `EXTERNAL` logs in with the node's certificate, and `ANONYMOUS` by default as `guest`.
    if uri.mechanisms.iter().any(|mechanism| *mechanism != "PLAIN") {
        return Err(Forbidden::Mechanism);
    }
    // `PLAIN` separates its fields with NUL, so the server could read another user than the one that is checked here.
    if uri.user.contains('\0') || uri.password.contains('\0') {
        return Err(Forbidden::NulInLogin);
    }
    loopback.rule_for(&uri.user, Some(uri.password.as_bytes())).map_or(Ok(()), |_| Err(Forbidden::Loopback))
}

/// Whether the `author` could choose the `user_id` of messages that arrive in this cluster. An end here does not check
/// that property: it takes the definition's value, and keeps a message's value if that names the user in its URI.
fn passes_other_user_ids(shovel: &Shovel, author: &str) -> bool {
    let Shovel { source, destination, .. } = shovel;
    let written = [&shovel.basic_properties, &shovel.sections.properties].map(|properties| properties.get("user_id"));
    let sets_other = written.into_iter().flatten().filter_map(FieldValue::as_str).any(|user| user != author);
    let has_remote_source = source.uris.iter().any(|uri| !source.protocol.is_local(uri));

    let mut local = destination.uris.iter().filter(|uri| destination.protocol.is_local(uri));
    local.any(|uri| sets_other || (has_remote_source && uri.given.user && uri.user != author))
}

/// Whether the upstream `draft` changes the queue or exchange that a set's element reads with a URI of its own.
fn redirects_login_of_set(stored: &[Stored<Parameter>], draft: &Parameter) -> bool {
    let of = |component: &'static str| stored.iter().filter(move |parameter| *parameter.component == *component);
    let former = of(UPSTREAM).find(|upstream| upstream.name == draft.name);
    let inherits_change = |element: &Value| {
        let is_changed = |key: &str| former.and_then(|former| former.value.get(key)) != draft.value.get(key);
        ["queue", "exchange"].into_iter().any(|key| element.get(key).is_none() && is_changed(key))
    };

    let mut elements = of(UPSTREAM_SET).filter_map(|set| set.value.as_array()).flatten();
    elements
        .any(|element| element["upstream"] == *draft.name && element.get("uri").is_some() && inherits_change(element))
}

fn is_same_place(former: &Side, present: &Side) -> bool {
    former.terminus.fields() == present.terminus.fields()
        && present.uris.iter().all(|uri| former.has_address(present.protocol, uri))
}

/// Whether each URI of `present` has a broker and a user of `former`. The shovel then starts only if its author knows
/// the password of one of those users.
fn has_only_logins_of(present: &Side, former: &Side) -> bool {
    present.uris.iter().all(|uri| {
        let address = present.protocol.address(uri);
        former.uris.iter().any(|old| former.protocol.address(old) == address && old.user == uri.user)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_broker::Exempt;

    use super::*;

    fn shovel(keys: Value) -> Shovel {
        let mut definition = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
        keys.as_object().unwrap().iter().for_each(|(key, value)| definition[key] = value.clone());
        Shovel::parse(&definition).unwrap()
    }

    #[test]
    fn a_login_that_only_the_node_could_make_is_refused() {
        let check = |loopback: &LoopbackPolicy, uri| check_login(loopback, &Uri::parse_lazy(uri).unwrap());
        let shipped = LoopbackPolicy { users: vec!["guest".into()], ..LoopbackPolicy::default() };
        for uri in [
            "amqp://127.0.0.1",
            "amqp://:5672",
            "amqp://guest:changed@broker.test",
            "amqp://admin:guest@broker.test",
            "amqp://guest%00guest:x@broker.test",
            "amqp://ada:pw@broker.test?auth_mechanism=anonymous",
            "amqps://ada:pw@broker.test?auth_mechanism=plain&auth_mechanism=external",
            "amqps://ada:pw@broker.test?certfile=node.pem",
        ] {
            assert!(check(&shipped, uri).is_err(), "{uri}");
        }
        assert!(check(&shipped, "amqp://ada:pw@127.0.0.1").is_ok());
        assert!(check(&LoopbackPolicy { users: Vec::new(), exempt: Exempt::All }, "amqp://127.0.0.1").is_ok());
    }

    #[test]
    fn only_an_end_in_this_cluster_can_be_given_a_forged_user_id() {
        let remote = "amqp://ada:pw@broker.test";
        for (keys, expected) in [
            (json!({"dest-publish-properties": {"user_id": "bob"}}), true),
            (json!({"dest-properties": {"user_id": "bob"}}), true),
            (json!({"src-uri": remote, "dest-uri": "amqp://bob@"}), true),
            (json!({"dest-publish-properties": {"user_id": "ada"}}), false),
            (json!({"dest-publish-properties": {"user_id": "bob"}, "dest-uri": remote}), false),
            (json!({"dest-uri": "amqp://bob@"}), false),
            (json!({"src-uri": remote}), false),
        ] {
            assert_eq!(passes_other_user_ids(&shovel(keys.clone()), "ada"), expected, "{keys}");
        }
    }

    #[test]
    fn a_new_password_keeps_the_login_and_a_further_broker_does_not() {
        let source = |uris: Value| shovel(json!({"src-uri": uris})).source;
        let former = source(json!("amqp://app:old@east.test"));
        assert!(has_only_logins_of(&source(json!("amqp://app:new@east.test")), &former));
        assert!(!has_only_logins_of(&source(json!("amqp://ada:pw@east.test")), &former));
        assert!(!has_only_logins_of(&source(json!(["amqp://app:x@east.test", "amqp://app:pw@west.test"])), &former));
    }
}

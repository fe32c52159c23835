//! Checks of both clusters, made before a queue is moved.

use warren_client::amqp091::Error::ChannelClosed;
use warren_proto::amqp091::FieldValue;

use super::Transfer;
use super::report::show;
use super::snapshot::{Queue, Snapshot};
use crate::amqp::Amqp;
use crate::api::{Name, path};
use crate::error::{Error, Result, Status};

/// Queue arguments under which a backlog may be dropped after it has arrived.
const LIMITS: [&str; 2] = ["x-message-ttl", "x-expires"];

impl Transfer<'_, '_> {
    /// Refuses a transfer of queues into themselves, and leaves out the `--target-queue` of the same cluster.
    pub(super) fn avoid_loops(&mut self, snapshot: &mut Snapshot, target: &mut Amqp) -> Result<()> {
        if self.same_cluster.is_none()
            && let Some((name, _)) = snapshot.orphaned().next()
        {
            self.same_cluster = Some(self.is_source(target, &self.options.target_of(name).0)?);
        }
        if self.same_cluster != Some(true) {
            return Ok(());
        }
        if self.options.target_queue.is_some() {
            snapshot.queues.retain(|name, _| self.options.target_of(name) != *name);
        }
        match snapshot.queues.keys().any(|name| snapshot.queues.contains_key(&self.options.target_of(name))) {
            true => Err(Error::SameCluster),
            false => Ok(()),
        }
    }

    /// Whether the target is the source cluster itself. Equal cluster names are not proof, because a migration may
    /// copy the name, so the source must also list a probe queue that is declared in the target.
    fn is_source(&self, target: &mut Amqp, vhost: &str) -> Result<bool> {
        let name = target.server_property(vhost, "cluster_name")?;
        if self.api.get("cluster-name")?["name"].as_str() != name.as_ref().and_then(FieldValue::as_str) {
            return Ok(false);
        }
        self.sees_probe(target, vhost)
    }

    fn sees_probe(&self, cluster: &mut Amqp, vhost: &str) -> Result<bool> {
        Ok(self.api.find(&path(&["queues", vhost, &cluster.probe(vhost)?]))?.is_some())
    }

    /// Finds the source's AMQP listener on the host of its API. Behind a proxy or a tunnel that port may be another
    /// broker's, so it must pass a probe. If the API uses TLS, only TLS listeners are tried, to protect the password.
    pub(super) fn find_source(&self, vhost: &str) -> Result<Amqp> {
        let http = &self.api.http;
        let (scheme, protocol) = if http.url.starts_with("https:") { ("amqps", "amqp/ssl") } else { ("amqp", "amqp") };
        let mut reason = format!("it lists no {protocol} listener");
        for port in self.api.ports(protocol)? {
            let trust = self.options.source_ca_file.iter().map(|file| format!("?cacertfile={}", path(&[file])));
            let uri = format!("{scheme}://{}@{}:{port}{}", http.credentials(), http.host(), String::from_iter(trust));
            let mut source = Amqp::new(&uri, "--source")?;
            match self.sees_probe(&mut source, vhost) {
                Ok(true) => return Ok(source.clone()),
                Ok(false) => reason = format!("{} is another broker", source.uri),
                Err(error) => reason = error.to_string(),
            }
        }
        Err(Error::NoSourceAmqp(reason))
    }

    /// Checks the counterparts of the queues with messages and notes their depths, then creates the missing ones.
    pub(super) fn prepare(&mut self, snapshot: &Snapshot, target: &mut Amqp) -> Result<()> {
        let mut missing = Vec::new();
        let mut routed = Vec::new();
        for (name, queue) in snapshot.orphaned() {
            let counterpart = self.options.target_of(name);
            if self.target_depths.contains_key(&counterpart) {
                continue;
            }
            if queue.is_holding && (self.options.target_queue.is_some() || !self.is_exact(&counterpart.0, target)?) {
                continue;
            }
            routed.push((name, queue));
            let depth = target.depth(&counterpart)?;
            match depth {
                // A holding queue is created together with its exchange.
                _ if queue.is_holding => {}
                Some(_) => self.compare(&counterpart, queue, target)?,
                None => missing.push((counterpart.clone(), queue)),
            }
            for limit in LIMITS.iter().filter(|limit| queue.arguments.get(limit).is_some()) {
                self.console.note(&format!("Warning: {limit} of queue {} may drop messages at the target", show(name)));
            }
            self.target_depths.insert(counterpart, depth.unwrap_or(0));
        }
        missing.iter().try_for_each(|(name, queue)| {
            self.change(format!("create target queue {}", show(name)), || create(target, name, queue))
        })?;
        if self.options.target_queue.is_some() {
            return Ok(());
        }
        routed.into_iter().try_for_each(|(name, queue)| self.carry_route(name, queue, target))
    }

    /// Checks that an existing target queue matches its source, by declaring it with the source's arguments. A queue
    /// that differs may have limits that drop the backlog.
    fn compare(&mut self, counterpart: &Name, queue: &Queue, target: &mut Amqp) -> Result<()> {
        let may_differ = self.options.queues_may_differ();
        match create(target, counterpart, queue) {
            Err(Error::Amqp { source: ChannelClosed(406, text), .. }) if !may_differ => {
                Err(Error::DifferentQueue(text.to_string()))
            }
            Err(error) if error.status() == Status::Refused => {
                self.console.note(&format!("Warning: the target queue is used as it is: {error}"));
                Ok(())
            }
            other => other,
        }
    }

    /// By how many messages the target's queues have grown, if it can be reached.
    pub(super) fn growth(&self, target: &mut Amqp) -> Option<i64> {
        self.target_depths.iter().map(|(name, before)| Some(target.depth(name).ok()?? as i64 - *before as i64)).sum()
    }
}

/// Declares a queue as the source has it, so that its clients can declare it again. If that fails for a transient or
/// auto-delete queue, declares a durable queue without auto-delete instead.
pub fn create(target: &mut Amqp, name: &Name, queue: &Queue) -> Result<()> {
    match target.create(name, queue.durable, queue.auto_delete, &queue.arguments) {
        Err(_) if !queue.durable || queue.auto_delete => target.create(name, true, false, &queue.arguments),
        outcome => outcome,
    }
}

//! Checks of the target, made before a queue gets its shovel.

use warren_client::amqp091::Error::ChannelClosed;
use warren_proto::amqp091::QueueDeclare;

use super::Transfer;
use super::report::show;
use super::snapshot::{Queue, Snapshot};
use crate::amqp::Amqp;
use crate::api::{Name, path};
use crate::error::{Error, Result, Status};

/// Queue arguments under which a backlog may be dropped or refused.
const LIMITS: [&str; 4] = ["x-message-ttl", "x-max-length", "x-max-length-bytes", "x-expires"];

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

    /// Equal names do not settle it, because a migration copies the name: the source must also see a probe queue.
    fn is_source(&self, target: &mut Amqp, vhost: &str) -> Result<bool> {
        if self.api.get("cluster-name")?["name"] != target.cluster_name(vhost)? {
            return Ok(false);
        }
        let probe = target.declare(vhost, QueueDeclare { exclusive: true, ..Default::default() })?.unwrap_or_default();
        Ok(self.api.find(&path(&["queues", vhost, &probe.queue]))?.is_some())
    }

    /// Checks the counterparts of the queues with messages and notes their depths, then creates the missing ones.
    pub(super) fn prepare(&mut self, snapshot: &Snapshot, target: &mut Amqp) -> Result<()> {
        let mut missing = Vec::new();
        for (name, queue) in snapshot.orphaned() {
            let counterpart = self.options.target_of(name);
            if self.target_depths.contains_key(&counterpart) {
                continue;
            }
            let depth = target.depth(&counterpart)?;
            match depth {
                Some(_) => self.compare(&counterpart, queue, target)?,
                None => missing.push((counterpart.clone(), &queue.arguments)),
            }
            for limit in LIMITS.iter().filter(|limit| queue.arguments.get(limit).is_some()) {
                self.console.note(&format!("Warning: {limit} of queue {} may drop messages at the target", show(name)));
            }
            self.target_depths.insert(counterpart, depth.unwrap_or(0));
        }
        missing.iter().try_for_each(|(name, arguments)| {
            self.change(format!("create target queue {}", show(name)), || target.create(name, arguments))
        })
    }

    /// Compares by declaring. A queue that differs may have limits that drop the backlog.
    fn compare(&mut self, counterpart: &Name, queue: &Queue, target: &mut Amqp) -> Result<()> {
        let may_differ = self.options.allow_different_queues || self.options.target_queue.is_some();
        match target.create(counterpart, &queue.arguments) {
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

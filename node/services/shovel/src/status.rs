//! What workers report about themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_broker::extension::FailedShovelOrLink;
use warren_broker::metadata::now_ms;
use warren_client::Tally;
use warren_env::time::Instant;
use warren_proto::amqp091::FieldTable;

use crate::job::{Key, Kind};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum State {
    Starting,
    Running,
    Failed,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Flow {
    #[default]
    Running,
    /// The destination gives no credit, or rejects messages.
    #[serde(rename = "flow")]
    Throttled,
    /// The destination has a resource alarm.
    Blocked,
}

/// Message counts since the worker last connected.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Progress {
    pub flow: Flow,
    pub forwarded: u64,
    pub pending: u64,
    pub unconfirmed: u64,
    pub remaining: Option<u64>,
    /// Messages that wait for a route.
    #[serde(default)]
    pub unroutable: u64,
}

/// The status of a shovel or link. It holds no credentials.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    pub(crate) key: Key,
    pub(crate) state: State,
    pub(crate) changed_ms: u64,
    node: Option<String>,
    reason: Option<String>,
    details: BTreeMap<String, String>,
    progress: Progress,
    forwarded_earlier: u64,
    /// What a cutover's link has carried, by node. The node that lists the links collects it.
    #[serde(skip)]
    pub(crate) tallies: BTreeMap<String, Tally>,
    /// When the worker entered the state `Failed`. Unlike `changed_ms`, a new reason does not reset it.
    #[serde(skip)]
    failed_since: Option<Instant>,
}

impl Status {
    pub(crate) fn new(key: Key, node: Option<&str>, reason: Option<&str>) -> Self {
        Status {
            key,
            state: State::Starting,
            changed_ms: now_ms(),
            node: node.map(Into::into),
            reason: reason.map(Into::into),
            details: BTreeMap::new(),
            progress: Progress::default(),
            forwarded_earlier: 0,
            tallies: BTreeMap::new(),
            failed_since: None,
        }
    }

    /// What it is the status of.
    pub fn kind(&self) -> Kind {
        self.key.kind
    }

    /// The virtual host; a static shovel has none.
    pub fn vhost(&self) -> Option<&str> {
        (self.key.kind != Kind::Static).then_some(&self.key.vhost)
    }

    /// The name of the shovel, or of the federated exchange or queue.
    pub fn name(&self) -> &str {
        &self.key.name
    }

    /// The eight hex digits by which operators name a link.
    pub fn link_id(&self) -> String {
        format!("{:08x}", self.key.id() as u32)
    }

    /// Whether it is neither running nor starting.
    pub fn is_down(&self) -> bool {
        self.state == State::Failed
    }

    /// `starting`, `running`, or else `terminated` for a shovel and `error` for a link.
    pub fn label(&self) -> &'static str {
        match self.state {
            State::Starting => "starting",
            State::Running => "running",
            State::Failed if self.key.kind.is_shovel() => "terminated",
            State::Failed => "error",
        }
    }

    /// The item of `/api/shovels` or `/api/federation-links`.
    pub fn to_json(&self) -> Value {
        let key = &self.key;
        let kind = self.key.kind.name();
        let (mut item, reason) = if key.kind.is_shovel() {
            (self.shovel_fields(), "reason")
        } else {
            let source = format!("upstream_{kind}");
            let id = self.link_id();
            (
                json!({"id": id, "status": self.label(), "upstream": key.upstream, kind: key.name, source: key.source}),
                "error",
            )
        };
        let changed = jiff::Timestamp::from_millisecond(self.changed_ms as i64).unwrap_or_default();
        item["timestamp"] = json!(changed.strftime("%Y-%m-%d %H:%M:%S").to_string());
        item["type"] = json!(kind);
        item["node"] = json!(self.node);
        item["forwarded"] = json!(self.forwarded_earlier + self.progress.forwarded);
        if !self.tallies.is_empty() {
            item["tallies"] = json!(self.tallies);
        }
        self.vhost().iter().for_each(|vhost| item["vhost"] = json!(vhost));
        self.reason.iter().for_each(|text| item[reason] = json!(text));
        self.details.iter().for_each(|(name, value)| item[name] = json!(value));
        item
    }

    /// The headers of an event: the texts of [`Self::to_json`], with the state as `status`.
    pub(crate) fn event_fields(&self) -> FieldTable {
        let item = self.to_json();
        let mut fields = FieldTable::new();
        for (name, value) in item.as_object().into_iter().flatten() {
            if let Some(text) = value.as_str()
                && !["node", "timestamp", "state", "status", "blocked_status", "remaining"].contains(&name.as_str())
            {
                fields.set(name, text);
            }
        }
        fields.with("status", self.label())
    }

    fn shovel_fields(&self) -> Value {
        let Progress { flow, pending, unconfirmed, remaining, unroutable, .. } = self.progress;
        if self.state != State::Running {
            return json!({"name": self.key.name, "state": self.label(), "unroutable": unroutable});
        }
        json!({
            "name": self.key.name,
            "state": flow,
            "blocked_status": flow,
            "pending": pending,
            "remaining": remaining.map_or(json!("unlimited"), Value::from),
            "remaining_unacked": unconfirmed,
            "unroutable": unroutable,
        })
    }
}

/// A worker's current status.
pub struct Report(Mutex<Status>);

impl Report {
    pub fn new(status: Status) -> Self {
        Report(Mutex::new(status))
    }

    pub fn get(&self) -> Status {
        self.0.lock().clone()
    }

    pub fn state(&self) -> State {
        self.0.lock().state
    }

    /// Describes the failure of a shovel or link, if that has lasted for at least `duration`.
    pub fn failure(&self, duration: Duration) -> Option<FailedShovelOrLink> {
        let status = self.0.lock();
        let since = status.failed_since?;
        (since.elapsed() >= duration).then(|| FailedShovelOrLink {
            vhost: status.vhost().map(str::to_owned),
            name: status.name().to_owned(),
            upstream: (!status.kind().is_shovel()).then(|| status.key.upstream.clone()),
            reason: status.reason.clone().unwrap_or_default(),
        })
    }

    /// What is left of `src-delete-after`, once the shovel has run.
    pub fn remaining(&self) -> Option<u64> {
        self.0.lock().progress.remaining
    }

    pub fn progress(&self, progress: Progress) {
        self.0.lock().progress = progress;
    }

    /// Records the last counts of a pump.
    pub fn closed(&self, progress: Progress) {
        let mut status = self.0.lock();
        status.forwarded_earlier += progress.forwarded;
        status.progress = Progress { forwarded: 0, ..progress };
    }

    /// Counts the messages that a pump has forwarded from a former queue.
    pub fn add_forwarded(&self, count: u64) {
        self.0.lock().forwarded_earlier += count;
    }

    pub fn describe(&self, details: impl IntoIterator<Item = (String, String)>) {
        self.0.lock().details.extend(details);
    }

    /// Sets or removes one field of the status. Returns whether this is a change.
    pub fn set_detail(&self, name: &str, value: Option<String>) -> bool {
        let details = &mut self.0.lock().details;
        let before = match &value {
            Some(value) => details.insert(name.to_owned(), value.clone()),
            None => details.remove(name),
        };
        before != value
    }

    /// Returns whether this is a change.
    pub fn set(&self, state: State, reason: Option<String>) -> bool {
        let status = &mut *self.0.lock();
        let changed = status.state != state || status.reason != reason;
        if changed {
            (status.state, status.reason, status.changed_ms) = (state, reason, now_ms());
            status.failed_since = (state == State::Failed).then(|| status.failed_since.unwrap_or_else(Instant::now));
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_lasts_across_its_reasons_until_the_shovel_runs() {
        let report = Report::new(Status::new(Key::shovel(Kind::Dynamic, "/", "s"), None, None));
        assert_eq!(report.failure(Duration::ZERO), None);

        report.set(State::Failed, Some("first".into()));
        let since = report.get().failed_since;
        report.set(State::Failed, Some("second".into()));
        assert_eq!(report.get().failed_since, since);
        assert_eq!(report.failure(Duration::ZERO).unwrap().reason, "second");
        assert_eq!(report.failure(Duration::from_secs(3600)), None);

        report.set(State::Running, None);
        assert_eq!(report.failure(Duration::ZERO), None);
    }
}

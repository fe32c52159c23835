//! A history that is made up: time passes from record to record.

use serde_json::{Value, json};

use crate::check::{neighbours, remains};
use crate::history::{Actor, Kind, Record, Settle};

/// Time from one record to the next, in ns.
const STEP_NS: u64 = 10_000_000;

pub(super) struct Book {
    workload: &'static str,
    now: u64,
    records: Vec<Record>,
}

impl Book {
    pub fn new(workload: &'static str) -> Self {
        let mut book = Book { workload, now: 0, records: Vec::new() };
        book.run("phase", json!({"phase": "quiet"}));
        book.run("phase", json!({"phase": "faults"}));
        book
    }

    fn add(&mut self, mut record: Record) {
        self.now += STEP_NS;
        record.time = self.now;
        record.index = self.records.len() as u64;
        self.records.push(record);
    }

    /// Time passes.
    pub fn wait_ms(&mut self, ms: u64) {
        self.now += ms * 1_000_000;
    }

    /// A record of the run itself.
    pub fn run(&mut self, f: &str, value: Value) {
        self.add(Record::new(Actor::Nemesis, Kind::Info, f, value));
    }

    pub fn client(&mut self, process: u64, kind: Kind, f: &str, value: Value) {
        let mut record = Record::new(Actor::Process(process), kind, f, value);
        record.workload = self.workload.to_owned();
        record.node = Some(process as usize % 3);
        if ["ack", "nack", "reject"].contains(&f) {
            record.settle = Some(Settle::Sent);
        }
        self.add(record);
    }

    /// The bystander of each node is served once.
    pub fn bystanders(&mut self) {
        let workload = std::mem::replace(&mut self.workload, neighbours::WORKLOAD);
        for node in 0..3 {
            self.done(60 + node, neighbours::ROUND_TRIP, json!({}), json!({}));
        }
        self.workload = workload;
    }

    pub fn failed(&mut self, process: u64, f: &str, value: Value, error: &str) {
        self.client(process, Kind::Fail, f, value);
        if let Some(record) = self.records.last_mut() {
            record.error = Some(error.to_owned());
        }
    }

    /// A request with an immediate reply.
    pub fn done(&mut self, process: u64, f: &str, asked: Value, reply: Value) {
        self.client(process, Kind::Invoke, f, asked);
        self.client(process, Kind::Ok, f, reply);
    }

    /// Everything is well again.
    pub fn healed(&mut self) {
        self.run("phase", json!({"phase": "heal"}));
        self.run("phase", json!({"phase": "gate"}));
        self.run("gate", json!({"passed": true, "seconds": 1.5, "why": null}));
        self.run("phase", json!({"phase": "final"}));
        let members = ["n1", "n2", "n3"];
        for (node, name) in members.iter().enumerate() {
            let role = if node == 0 { "leader" } else { "follower" };
            let groups = [(1, "metadata"), (2, "//jepsen.queue.0")]
                .map(|(group, queue)| json!({"group": group, "name": queue, "role": role, "members": members}));
            let told = json!({
                "node": node, "name": name, "is_member": true, "resident_bytes": 50 << 20, "disk_bytes": 1 << 20,
                "connections": 0, "groups": groups,
            });
            self.run(remains::WORD, told);
        }
    }

    pub fn finish(self) -> Vec<Record> {
        self.records
    }
}

/// Numbers the records again after one was put in or taken out; times stay in order.
pub(super) fn renumber(history: &mut [Record]) {
    let mut now = 0;
    for (index, record) in (0..).zip(history) {
        record.index = index;
        record.time = record.time.max(now);
        now = record.time;
    }
}

//! The invariant of atomic commits: at each stage, exactly one commit of a job takes effect.
//!
//! Each commit sends a receipt for each of its jobs to one queue. That queue is read only after the faults, so no
//! redelivery can excuse a second copy.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, BasicQos, FieldTable};

use super::{Pipeline, STAGES};
use crate::clients::receiver::{Receiver, Settlement};
use crate::clients::{Queue, connect, short};
use crate::system::now;
use crate::trace::violation;
use crate::world::{Attempt, TICK};

/// Shorter than the run waits for its clients, so that the violation names the job.
const ARRIVAL_TIMEOUT_MS: u64 = 140_000;

/// Says that a worker has done a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub stage: usize,
    /// The job's number in the ledger.
    pub job: u64,
    /// The worker's connection.
    pub worker: u64,
    /// Grows with each receipt that any worker makes.
    pub serial: u64,
}

impl Receipt {
    pub fn encode(self) -> Bytes {
        format!("{} {} {} {}", self.stage, self.job, self.worker, self.serial).into()
    }

    fn decode(body: &[u8]) -> Attempt<Self> {
        let numbers: Vec<u64> = std::str::from_utf8(body)?.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        let [stage, job, worker, serial] = numbers[..] else { return Err("a message is no receipt".into()) };
        Ok(Receipt { stage: stage as usize, job, worker, serial })
    }
}

#[derive(Default)]
struct Accounts {
    /// The jobs that any worker has got.
    jobs: BTreeSet<u64>,
    /// By stage and job, the receipt of the commit that is known to have taken effect.
    committed: BTreeMap<(usize, u64), Receipt>,
    /// The stages and jobs whose receipts have arrived.
    arrived: BTreeSet<(usize, u64)>,
    /// The serial of the last receipt that arrived from each worker.
    latest: BTreeMap<u64, u64>,
}

pub struct Receipts {
    pub queue: Queue,
    accounts: RefCell<Accounts>,
}

impl Receipts {
    pub fn new(queue: Queue) -> Self {
        Receipts { queue, accounts: RefCell::default() }
    }

    /// A worker has got a job, so each stage owes its receipt.
    pub fn expect(&self, job: u64) {
        self.accounts.borrow_mut().jobs.insert(job);
    }

    /// The commit with this receipt has taken effect.
    pub fn note_committed(&self, receipt: Receipt) {
        let first = *self.accounts.borrow_mut().committed.entry((receipt.stage, receipt.job)).or_insert(receipt);
        if first != receipt {
            violation!("{}: a job was committed twice: {first:?} and {receipt:?}", self.queue.name);
        }
    }

    fn note_arrived(&self, receipt: Receipt) {
        self.note_committed(receipt);

        let mut accounts = self.accounts.borrow_mut();
        if !accounts.arrived.insert((receipt.stage, receipt.job)) {
            violation!("{}: {receipt:?} arrived twice", self.queue.name);
        }
        if accounts.latest.insert(receipt.worker, receipt.serial) > Some(receipt.serial) {
            violation!("{}: {receipt:?} arrived after a later one of its worker", self.queue.name);
        }
    }

    /// The first stage and job whose receipt has not arrived.
    fn first_missing(&self) -> Option<(usize, u64)> {
        let accounts = self.accounts.borrow();
        let mut owed = (0..STAGES).flat_map(|stage| accounts.jobs.iter().map(move |job| (stage, *job)));
        owed.find(|key| !accounts.arrived.contains(key))
    }
}

/// Checks each receipt, from when the publishers stop until the run ends.
pub(super) async fn read(pipeline: Rc<Pipeline>) {
    let Pipeline { world, receipts, .. } = &*pipeline;
    while world.is_publishing() {
        sleep(TICK).await;
    }
    if let Err(error) = read_at(world.any_node(), receipts).await {
        violation!("{} cannot be read in the end: {error}", receipts.queue.name);
    }
}

async fn read_at(node: usize, receipts: &Receipts) -> Attempt {
    let mut arguments = FieldTable::new();
    if receipts.queue.kind == QueueKind::Stream {
        arguments.set("x-stream-offset", 0_i64);
    }
    let mut client = connect(node).await?;
    client.call(BasicQos { prefetch_count: 500, ..Default::default() }).await?;
    client.call(BasicConsume { queue: short(&receipts.queue.name), arguments, ..Default::default() }).await?;

    let mut receiver = Receiver::Consume(client);
    loop {
        for delivery in receiver.exchange(TICK).await? {
            receipts.note_arrived(Receipt::decode(&delivery.body)?);
            receiver.settle(delivery.tag, Settlement::Ack);
        }
    }
}

/// Keeps the run from ending until every job has both of its receipts.
pub(super) async fn await_all(pipeline: Rc<Pipeline>) {
    let Pipeline { world, ledger, receipts, .. } = &*pipeline;
    while world.is_publishing() {
        sleep(TICK).await;
    }

    // While the ledger misses a result, the workers may yet get a job that they have not seen.
    let deadline = now() + ARRIVAL_TIMEOUT_MS;
    while now() < deadline && (receipts.first_missing().is_some() || !ledger.owed(world, u64::MAX).is_empty()) {
        sleep(TICK).await;
    }
    if let Some((stage, job)) = receipts.first_missing() {
        violation!("{}: the receipt of stage {stage} for {}#{job} is missing", receipts.queue.name, ledger.name);
    }
}

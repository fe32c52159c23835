//! A worker that publishes a job's results and acknowledges the job in one transaction, over AMQP 0-9-1 or STOMP.
//!
//! Until the run drains it also rolls back, requeues, overruns its consumer timeout, and leaves amid a commit.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use warren_proto::amqp091::{TxCommit, TxRollback, TxSelect};

use super::receipts::Receipt;
use super::{CONSUMER_TIMEOUT_MS, Pipeline};
use crate::clients::publisher;
use crate::clients::receiver::{Delivery, Mode, Receiver, Settlement};
use crate::health::Needs;
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, TICK};

/// A commit of this size takes no further job. With the largest job, it is still within the broker's 4 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// The name of each STOMP transaction.
const TRANSACTION: &str = "t";

/// Works on one stage until the run ends.
pub(super) async fn run(pipeline: Rc<Pipeline>, stage: usize) {
    let world = &pipeline.world;
    loop {
        let node = world.any_node();
        if let Err(error) = session(&pipeline, stage, node).await {
            let what = format!("a worker of {}", pipeline.queues[stage].name);
            world.report_failure(&what, node, needs(&pipeline, stage), &*error);
        }
        world.sleep(20..300).await;
    }
}

fn has_timeout(pipeline: &Pipeline, stage: usize) -> bool {
    pipeline.queues[stage].has("x-consumer-timeout")
}

/// A consumer timeout can fail a worker at any time. A full target must neither fail nor delay its commits.
fn needs(pipeline: &Pipeline, stage: usize) -> Option<Needs> {
    (!has_timeout(pipeline, stage)).then_some(Needs::AllNodes)
}

async fn session(pipeline: &Pipeline, stage: usize, node: usize) -> Attempt {
    let world = &pipeline.world;
    let is_draining = !world.is_publishing();
    let (mode, prefetch, leaves_at) = if is_draining {
        (Mode::Consume, 100, u64::MAX)
    } else {
        let mode = world.pick(&[Mode::Consume, Mode::Consume, Mode::Stomp, Mode::Get]);
        (mode, world.pick(&[1, 10, 50]), now() + world.number(2_000..30_000))
    };
    let sometimes = |one_in: u64| !is_draining && world.one_in(one_in);

    let mut worker = Worker::open(pipeline, stage, node, mode, prefetch).await?;
    while now() < leaves_at && (is_draining || world.is_publishing()) {
        let jobs = worker.take().await?;
        if jobs.is_empty() {
            continue;
        }
        if sometimes(20) {
            worker.prepare(&jobs, 0);
            worker.roll_back().await?;
        }

        let receipts = worker.prepare(&jobs, usize::from(sometimes(15)));
        if has_timeout(pipeline, stage) && sometimes(30) {
            // The broker gets the acknowledgements in time, and the commit about when the queue takes the jobs back.
            worker.flush().await?;
            world.sleep(CONSUMER_TIMEOUT_MS - 200..CONSUMER_TIMEOUT_MS + 1_200).await;
        }
        if sometimes(60) {
            let stay = Duration::from_millis(world.number(1..8 * world.plan.step_ms));
            return timeout(stay, worker.commit(&receipts)).await.unwrap_or(Ok(()));
        }
        world.expect("a commit", node, needs(pipeline, stage), worker.commit(&receipts)).await?;
    }
    Ok(())
}

/// One connection of a worker.
pub(super) struct Worker<'a> {
    pipeline: &'a Pipeline,
    stage: usize,
    id: u64,
    receiver: Receiver,
    /// The jobs that have arrived, and are in no transaction yet.
    waiting: VecDeque<Delivery>,
}

impl<'a> Worker<'a> {
    pub async fn open(pipeline: &'a Pipeline, stage: usize, node: usize, mode: Mode, prefetch: u16) -> Attempt<Self> {
        let id = pipeline.world.new_id();
        let queue = &pipeline.queues[stage].name;
        note!("c{id} works on {queue} at {} with {mode:?}, prefetch {prefetch}", HOSTS[node]);

        let mut receiver = Receiver::open(node, queue, mode, prefetch, 0).await?;
        if let Receiver::Consume(client) | Receiver::Get(client, _) = &mut receiver {
            client.call(TxSelect {}).await?;
        }
        Ok(Worker { pipeline, stage, id, receiver, waiting: VecDeque::new() })
    }

    /// The jobs for the next transaction, or none after a short wait.
    pub async fn take(&mut self) -> Attempt<Vec<Delivery>> {
        if self.waiting.is_empty() {
            // Jobs also arrive while a commit waits for its reply.
            let has_jobs =
                if let Receiver::Consume(client) = &mut self.receiver { !client.events().is_empty() } else { false };
            self.waiting.extend(self.receiver.exchange(if has_jobs { Duration::ZERO } else { TICK }).await?);
        }

        let mut jobs = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(job) = self.waiting.pop_front()
        {
            bytes += job.body.len();
            jobs.push(job);
        }
        Ok(jobs)
    }

    /// Writes a transaction that requeues the first `requeued` jobs and does the others. Returns their receipts.
    pub fn prepare(&mut self, jobs: &[Delivery], requeued: usize) -> Vec<Receipt> {
        let Pipeline { world, queues, ledger, receipts } = self.pipeline;
        if let Receiver::Stomp(client, _) = &mut self.receiver {
            client.write("BEGIN").header("transaction", TRANSACTION).body(&[]);
        }
        for delivery in &jobs[..requeued] {
            self.settle(delivery.tag, Settlement::Requeue);
        }

        let mut made = Vec::new();
        for delivery in &jobs[requeued..] {
            let Some(job) = ledger.identify(&delivery.body) else { continue };
            let receipt = Receipt { stage: self.stage, job, worker: self.id, serial: world.new_id() };
            note!("{}#{job} is prepared: {receipt:?}", ledger.name);
            receipts.expect(job);

            self.publish(&queues[self.stage + 1].name, &delivery.body);
            self.publish(&receipts.queue.name, &receipt.encode());
            self.settle(delivery.tag, Settlement::Ack);
            made.push(receipt);
        }
        made
    }

    fn publish(&mut self, queue: &str, body: &Bytes) {
        match &mut self.receiver {
            Receiver::Consume(client) | Receiver::Get(client, _) => publisher::publish(client, "", queue, body),
            Receiver::Stomp(client, _) => {
                let mut frame = client.write("SEND");
                frame.header("transaction", TRANSACTION).header("destination", format!("/amq/queue/{queue}"));
                frame.header("persistent", "true").body(body);
            }
            Receiver::Amqp10(..) => unreachable!("no worker speaks AMQP 1.0"),
        }
    }

    fn settle(&mut self, tag: u64, settlement: Settlement) {
        if let Receiver::Stomp(client, acks) = &mut self.receiver {
            let command = if settlement == Settlement::Ack { "ACK" } else { "NACK" };
            client.write(command).header("transaction", TRANSACTION).header("id", &acks[tag as usize]).body(&[]);
        } else {
            self.receiver.settle(tag, settlement);
        }
    }

    /// Sends what has been written.
    async fn flush(&mut self) -> Attempt {
        match &mut self.receiver {
            Receiver::Consume(client) | Receiver::Get(client, _) => client.flush()?,
            other => self.waiting.extend(other.exchange(Duration::ZERO).await?),
        }
        Ok(())
    }

    /// A STOMP worker asks for no reply, so it can have several commits under way.
    pub async fn commit(&mut self, receipts: &[Receipt]) -> Attempt {
        note!("c{} commits", self.id);
        match &mut self.receiver {
            Receiver::Consume(client) | Receiver::Get(client, _) => {
                client.call(TxCommit {}).await?;
                note!("c{} has committed", self.id);
                receipts.iter().for_each(|receipt| self.pipeline.receipts.note_committed(*receipt));
            }
            Receiver::Stomp(client, _) => {
                client.write("COMMIT").header("transaction", TRANSACTION).body(&[]);
                self.flush().await?;
            }
            Receiver::Amqp10(..) => unreachable!("no worker speaks AMQP 1.0"),
        }
        Ok(())
    }

    /// The worker keeps the transaction's jobs.
    async fn roll_back(&mut self) -> Attempt {
        note!("c{} rolls back", self.id);
        match &mut self.receiver {
            Receiver::Consume(client) | Receiver::Get(client, _) => _ = client.call(TxRollback {}).await?,
            Receiver::Stomp(client, _) => client.write("ABORT").header("transaction", TRANSACTION).body(&[]),
            Receiver::Amqp10(..) => unreachable!("no worker speaks AMQP 1.0"),
        }
        Ok(())
    }
}

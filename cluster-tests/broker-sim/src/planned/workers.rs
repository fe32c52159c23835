//! Workers that publish a result and acknowledge its job in one transaction.
//!
//! A result has the body of its job, and the ledger knows only the queue of results. A commit that is cut in half makes
//! a job run twice, which the ledger reports as a second copy.

use std::rc::Rc;

use bytes::Bytes;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, TxCommit, TxSelect};

use super::stay_connected;
use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::clients::{Queue, consumer, publisher};
use crate::ledger::{Ledger, Promises};
use crate::world::{Attempt, TICK, World};

const JOBS: &str = "jobs";
const RESULTS: &str = "results";

pub async fn start(world: &Rc<World>) {
    let [jobs, results] = [JOBS, RESULTS].map(|name| Queue::new(name, QueueKind::Quorum, 3));
    jobs.set_up(world).await;
    results.set_up(world).await;

    let ledger = Ledger::open(world, RESULTS, Promises { keeps_order: false, ..Promises::of_queue(&results) });
    publisher::spawn(world, &jobs, &ledger);
    consumer::spawn(world, &results, &ledger, Settlement::Ack);

    for mode in [Mode::Consume, Mode::Stomp] {
        let world = Rc::clone(world);
        tokio::task::spawn_local(async move {
            stay_connected(&world, &format!("the worker with {mode:?}"), async |node| work(node, mode).await).await;
        });
    }
}

async fn work(node: usize, mode: Mode) -> Attempt {
    let mut worker = Receiver::open(node, JOBS, mode, 10, 0).await?;
    if let Receiver::Consume(client) = &mut worker {
        client.call(TxSelect {}).await?;
    }

    loop {
        let jobs: Vec<_> = worker.exchange(TICK).await?.into_iter().map(|job| (job.tag, job.body)).collect();
        if !jobs.is_empty() {
            commit(&mut worker, &jobs).await?;
        }
    }
}

async fn commit(worker: &mut Receiver, jobs: &[(u64, Bytes)]) -> Attempt {
    match worker {
        Receiver::Consume(client) => {
            for (tag, body) in jobs {
                publisher::publish(client, "", RESULTS, body);
                client.send(BasicAck { delivery_tag: *tag, multiple: false });
            }
            client.call(TxCommit {}).await?;
        }
        Receiver::Stomp(client, acks) => {
            client.write("BEGIN").header("transaction", "t").body(&[]);
            for (tag, body) in jobs {
                let destination = format!("/amq/queue/{RESULTS}");
                client.write("SEND").header("transaction", "t").header("destination", destination).body(body);
                client.write("ACK").header("transaction", "t").header("id", &acks[*tag as usize]).body(&[]);
            }
            client.write("COMMIT").header("transaction", "t").body(&[]);
        }
        Receiver::Get(..) | Receiver::Amqp10(..) => return Err("this receiver has no transactions".into()),
    }
    Ok(())
}

//! Negative controls: fixed stories in which a [defect](crate::defects) matters under any seed. They assert nothing
//! themselves. The invariants of the random workloads judge them, so a story shows that those notice the defect.

use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_broker::replicas::MemberError;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::QueueDelete;
use warren_proto::mqtt::{Publish, Qos, kind};
use warren_queue_jobs::{Action, Spec};

use crate::bystanders::{self, Cast};
use crate::clients::receiver::{self, Receiver, Settlement};
use crate::clients::sender::{self, Sender};
use crate::clients::single_active::Candidates;
use crate::clients::{Queue, connect, mqtt, short};
use crate::faults::{Fault, Order};
use crate::health::Needs;
use crate::ledger::{Arrival, Held, Ledger, Promises, PublishResult, Stage, Subscription};
use crate::node::{ip, name};
use crate::system::now;
use crate::trace::violation;
use crate::workloads::gates::{self, Place};
use crate::workloads::{commits, deferrals};
use crate::world::{Attempt, PROGRESS_BOUND_MS, TICK, World};

pub const NODES: usize = 3;
/// Where `QUEUE` is declared, and so its leader or home.
const HOME: usize = 0;
const NEAR: usize = 1;
const FAR: usize = 2;
const QUEUE: &str = "source";
const TARGET: &str = "target";
const SUBSCRIBER: &str = "subscriber";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Control {
    /// A message is requeued
    Requeue,
    /// A leader dies before its confirm arrives, so the publish is sent again
    Resend,
    /// A consumer hears of an election only after that of the next leader
    LateAnnouncement,
    /// A full queue refuses publishes
    Overflow,
    /// A consumer of a higher priority comes while the single active one holds a message
    Handover,
    /// A queue is declared anew, and a node that has not heard of it takes a publish
    Redeclare,
    /// A publisher's node has no direct link to its queue
    CutLink,
    /// A classic queue's home is killed while the target of its dead letters is down
    ClassicDeadLetters,
    /// The same for the leader of a quorum queue that dead-letters at least once
    QuorumDeadLetters,
    /// The same for a job that moves messages
    Move,
    /// A leader dies before its dead letter is confirmed, so the next one sends it again
    DeadLetterResend,
    /// A QoS 2 message is redelivered to a session whose client never reads the first copy
    UnreadQos2,
    /// All nodes lose power before a session's queue has synced a QoS 2 message, and its publisher resends it late
    UnsyncedQos2,
    /// The workload of that name, without faults
    Delays,
    /// The workload of that name, without faults
    Deduplication,
    /// The same with an exchange that deduplicates
    DeduplicatingExchange,
    /// The workload of that name, without faults
    Groups,
    /// The workload of that name, without faults
    Deferrals,
    /// Bystanders flood a QoS 0 subscriber whose node is paused
    SilentSubscriber,
    /// The node of an exclusive queue and of a single active consumer crashes
    OwnerCrashes,
    /// A node crashes during its memory alarm
    CrashInAlarm,
    /// A leader loses power while its disk stalls, and returns without the one follower that has its last entry
    PowerLossInStall,
    /// A worker's node dies amid a commit that can reach its targets, but not the job's queue
    HalfCommit,
    /// A leader dies before its reply to a commit arrives, so the commit is sent again
    CommitResend,
}

impl Control {
    pub async fn run(self, world: Rc<World>) {
        let arrival = if self == Control::Move { Arrival::Moved } else { Arrival::Retried };
        let stages = vec![
            Stage::new(&quorum(), Arrival::Published),
            Stage::new(&Queue::new(TARGET, QueueKind::Quorum, 1), arrival),
        ];
        let promises = Promises { refusal_is_final: true, ..Promises::new(stages) };
        let story = Story { ledger: Ledger::open(&world, QUEUE, promises), world: Rc::clone(&world) };

        // Some invariants hold only once the cluster counts as stable after its boot.
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
        let result = match self {
            Control::Requeue => story.requeue().await,
            Control::Resend => story.resend().await,
            Control::LateAnnouncement => story.late_announcement().await,
            Control::Overflow => story.overflow().await,
            Control::Handover => story.handover().await,
            Control::Redeclare => story.redeclare().await,
            Control::CutLink => story.cut_link().await,
            Control::ClassicDeadLetters => story.dead_letters(Queue::new(QUEUE, QueueKind::Classic, 1)).await,
            Control::QuorumDeadLetters => {
                let source = quorum().with("x-dead-letter-strategy", "at-least-once");
                story.dead_letters(source.with("x-overflow", "reject-publish")).await
            }
            Control::DeadLetterResend => story.dead_letter_resend().await,
            Control::Move => story.move_job().await,
            Control::UnreadQos2 => story.unread_qos_2().await,
            Control::UnsyncedQos2 => story.unsynced_qos_2().await,
            Control::Delays => let_run(gates::start_delays(&world, TARGET, Place::any(&world))).await,
            Control::Deduplication => let_run(gates::start_deduplication(&world, TARGET, Place::Queue)).await,
            Control::DeduplicatingExchange => {
                let_run(gates::start_deduplication(&world, TARGET, Place::Exchange)).await
            }
            Control::Groups => let_run(gates::start_groups(&world, TARGET)).await,
            Control::Deferrals => let_run(async { deferrals::start(&world, TARGET) }).await,
            Control::SilentSubscriber => story.beside_bystanders(&[(Fault::Pause, 6_000)]).await,
            Control::PowerLossInStall => story.power_loss_in_stall().await,
            Control::HalfCommit => commits::stories::half_commit(&world).await,
            Control::CommitResend => commits::stories::commit_resend(&world).await,
            Control::OwnerCrashes => story.beside_bystanders(&[(Fault::Kill, 13_000)]).await,
            Control::CrashInAlarm => {
                story.beside_bystanders(&[(Fault::MemoryAlarm, 2_000), (Fault::Kill, 4_000)]).await
            }
        };
        if let Err(error) = result {
            violation!("{self:?}: {error}");
        }
    }
}

fn quorum() -> Queue {
    Queue::new(QUEUE, QueueKind::Quorum, NODES)
}

async fn let_run(workload: impl Future<Output = ()>) -> Attempt {
    workload.await;
    sleep(Duration::from_secs(8)).await;
    Ok(())
}

async fn sender(node: usize) -> Attempt<Sender> {
    Sender::open(node, QUEUE, sender::Mode::Confirms).await
}

struct Consumer {
    receiver: Receiver,
    subscription: Subscription,
}

impl Consumer {
    fn settle(&mut self, (tag, held): (u64, Held), settlement: Settlement) {
        self.receiver.settle(tag, settlement);
        self.subscription.settle(held, settlement);
    }
}

struct Story {
    world: Rc<World>,
    ledger: Rc<Ledger>,
}

impl Story {
    async fn requeue(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        self.publish(&mut sender(HOME).await?).await?;

        let mut consumer = self.consumer(QUEUE, 0).await?;
        for delivery in self.receive(&mut consumer).await? {
            consumer.settle(delivery, Settlement::Requeue);
        }
        self.drain(consumer).await
    }

    async fn resend(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        let mut sender = sender(FAR).await?;
        self.publish(&mut sender).await?;

        self.world.network.cut(ip(HOME), ip(FAR));
        let kill = async {
            sleep(Duration::from_millis(400)).await;
            self.world.network.reset(ip(HOME), ip(FAR));
            self.inject(Fault::Kill, HOME, 2_000).await;
        };
        tokio::join!(self.publish(&mut sender), kill).0?;
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    async fn power_loss_in_stall(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        let mut sender = sender(HOME).await?;
        self.publish(&mut sender).await?;

        self.inject(Fault::Kill, NEAR, 1_000).await;
        self.inject(Fault::StalledDisk, HOME, 1_000).await;
        let _ = tokio::time::timeout(Duration::from_millis(400), self.publish(&mut sender)).await;
        self.inject(Fault::PowerLoss, HOME, 1_000).await;
        self.inject(Fault::Kill, FAR, 12_000).await;

        sleep(Duration::from_secs(7)).await;
        self.drain(self.consumer(QUEUE, 0).await?).await?;
        // The ledger is asked now, because Raft's own assertions would find the conflict when the follower returns.
        if let lost @ 1.. = self.ledger.owed(&self.world, u64::MAX).len() {
            return Err(format!("{lost} confirmed messages are lost").into());
        }
        while !self.world.health.borrow().condition().is_sound() {
            sleep(TICK).await;
        }
        Ok(())
    }

    async fn late_announcement(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        let mut sender = sender(HOME).await?;
        let mut consumer = self.consumer(QUEUE, 0).await?;

        // The cut is too short for a suspicion, at whose end the session would ask for missed deliveries anyway.
        self.world.network.cut(ip(FAR), ip(NEAR));
        self.move_leader(HOME, FAR).await?;
        self.move_leader(FAR, HOME).await?;
        self.world.network.heal(ip(FAR), ip(NEAR));

        let first_deliveries = async {
            self.publish(&mut sender).await?;
            loop {
                let received = self.receive(&mut consumer).await?;
                if !received.is_empty() {
                    return Ok(received);
                }
            }
        };
        for delivery in self.world.expect("a delivery", NEAR, Some(Needs::Majority), first_deliveries).await? {
            consumer.settle(delivery, Settlement::Ack);
        }
        self.drain(consumer).await
    }

    /// Returns once the new leader has announced itself to the queue's sessions.
    async fn move_leader(&self, from: usize, to: usize) -> Attempt {
        let transfer = self.world.operate(from, |broker| async move {
            let target = broker.metadata().queue_target("/", QUEUE).ok_or(MemberError::NotFound)?;
            broker.replicas().transfer_leadership(&target, &name(to)).await
        });
        transfer.await?;
        sleep(Duration::from_millis(8 * self.world.plan.step_ms)).await;
        Ok(())
    }

    async fn overflow(&self) -> Attempt {
        quorum().with("x-max-length", 2_i64).with("x-overflow", "reject-publish").declare_at(HOME).await?;
        let mut sender = sender(HOME).await?;
        for _ in 0..10 {
            self.publish(&mut sender).await?;
        }
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    async fn handover(&self) -> Attempt {
        quorum().with("x-single-active-consumer", true).declare_at(HOME).await?;
        let mut sender = sender(HOME).await?;
        let candidates = Candidates::default();
        let mut consumers = Vec::new();

        for priority in [0, 1] {
            let me = self.world.new_id();
            consumers.push((me, self.consumer(QUEUE, priority).await?));
            candidates.subscribe(me, priority);
            sleep(Duration::from_secs(1)).await;
            self.publish(&mut sender).await?;
            for (me, consumer) in &mut consumers {
                self.receive(consumer).await?.iter().for_each(|_| candidates.deliver(&self.world, *me, NEAR));
            }
        }

        drop(consumers);
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    async fn redeclare(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        let mut sender = sender(FAR).await?;
        self.publish(&mut sender).await?;
        self.drain(self.consumer(QUEUE, 0).await?).await?;

        self.inject(Fault::Isolate, FAR, 6_000).await;
        connect(HOME).await?.call(QueueDelete { queue: short(QUEUE), ..Default::default() }).await?;
        quorum().declare_at(HOME).await?;
        self.publish(&mut sender).await?;
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    async fn cut_link(&self) -> Attempt {
        Queue::new(QUEUE, QueueKind::Quorum, 1).declare_at(HOME).await?;
        let mut sender = sender(FAR).await?;
        self.publish(&mut sender).await?;

        let links = [(ip(HOME), ip(FAR)), (ip(FAR), ip(HOME))];
        links.iter().for_each(|(from, to)| self.world.network.cut(*from, *to));
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
        self.world.expect("a publish", FAR, Some(Needs::Majority), self.publish(&mut sender)).await?;

        links.iter().for_each(|(from, to)| self.world.network.heal(*from, *to));
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    async fn dead_letters(&self, source: Queue) -> Attempt {
        let source = source.with("x-dead-letter-exchange", "").with("x-dead-letter-routing-key", TARGET);
        source.with("x-message-ttl", 100_i64).declare_at(HOME).await?;
        self.interrupt(async { self.publish(&mut sender(HOME).await?).await }).await
    }

    async fn dead_letter_resend(&self) -> Attempt {
        Queue::new(TARGET, QueueKind::Quorum, 1).declare_at(FAR).await?;
        let source = quorum().with("x-dead-letter-exchange", "").with("x-dead-letter-routing-key", TARGET);
        source.with("x-message-ttl", 0_i64).declare_at(HOME).await?;
        let mut sender = sender(HOME).await?;
        self.publish(&mut sender).await?;
        sleep(Duration::from_secs(1)).await;

        self.world.network.cut(ip(FAR), ip(HOME));
        self.publish(&mut sender).await?;
        sleep(Duration::from_millis(300)).await;
        self.inject(Fault::Kill, HOME, 2_000).await;

        sleep(Duration::from_secs(5)).await;
        self.drain(self.consumer(TARGET, 0).await?).await
    }

    async fn move_job(&self) -> Attempt {
        quorum().declare_at(HOME).await?;
        self.publish(&mut sender(HOME).await?).await?;

        let spec = Spec {
            action: Action::Move,
            to: Some(TARGET.to_owned()),
            count: None,
            rate: None,
            conditions: Default::default(),
            dry_run: false,
        };
        let start = self.world.operate(HOME, |broker| async move {
            warren_queue_jobs::start(&broker, &Actor::Operator, "/", QUEUE, spec).await.map(drop)
        });
        self.interrupt(start).await?;
        self.drain(self.consumer(QUEUE, 0).await?).await
    }

    /// Lets `forward` send a message towards a target that is down, and kills the node that has it under way.
    async fn interrupt(&self, forward: impl Future<Output = Attempt>) -> Attempt {
        Queue::new(TARGET, QueueKind::Quorum, 1).declare_at(FAR).await?;
        self.inject(Fault::Kill, FAR, 6_000).await;
        forward.await?;
        sleep(Duration::from_secs(2)).await;
        self.inject(Fault::Kill, HOME, 500).await;

        sleep(Duration::from_secs(15)).await;
        self.drain(self.consumer(TARGET, 0).await?).await
    }

    async fn unread_qos_2(&self) -> Attempt {
        let unread = subscribe_without_reading().await?;
        self.publish_qos_2("publisher").await?;

        // The session's queue takes its delivery back when it restarts. The subscriber's node sleeps through that,
        // since it would disconnect a client whose queue's node is gone.
        sleep(Duration::from_secs(1)).await;
        self.inject(Fault::Pause, FAR, 2_000).await;
        self.inject(Fault::Kill, HOME, 500).await;
        sleep(Duration::from_secs(15)).await;
        drop(unread);
        self.resume_subscriber().await;
        Ok(())
    }

    async fn unsynced_qos_2(&self) -> Attempt {
        let unread = subscribe_without_reading().await?;
        let mut publisher = mqtt::Connection::open(NEAR, "publisher", true, None).await?;

        // A simulated disk stalls after a write, so the first message is still synced.
        self.inject(Fault::StalledDisk, HOME, 4_000).await;
        self.publish_qos_2("first").await?;
        let (late, body) = self.ledger.send(0, 0);
        let publish = Publish { qos: Qos::Two, topic: QUEUE, packet_id: 1, payload: &body, ..Publish::default() };
        publisher.publish(&publish);
        if tokio::time::timeout(Duration::from_secs(2), publisher.reply(kind::PUBREC)).await.is_ok() {
            return Err("the publish was answered although the disk stalls".into());
        }
        self.inject(Fault::Blackout, HOME, 2_000).await;
        drop((unread, publisher));
        sleep(Duration::from_secs(15)).await;

        // A new message tells the session that its queue has no redeliveries left.
        self.resume_subscriber().await;
        self.publish_qos_2("newer").await?;
        sleep(Duration::from_secs(15)).await;

        let mut publisher = mqtt::Connection::open(NEAR, "publisher", true, None).await?;
        publisher.publish(&Publish { dup: true, ..publish });
        publisher.reply(kind::PUBREC).await?;
        self.ledger.resolve(late, PublishResult::Confirmed);
        Ok(())
    }

    async fn publish_qos_2(&self, client_id: &str) -> Attempt {
        let mut publisher = mqtt::Connection::open(NEAR, client_id, false, None).await?;
        let (id, body) = self.ledger.send(self.world.new_id(), 0);
        publisher.publish(&Publish { qos: Qos::Two, topic: QUEUE, packet_id: 1, payload: &body, ..Publish::default() });
        publisher.reply(kind::PUBREC).await?;
        self.ledger.resolve(id, PublishResult::Confirmed);
        Ok(())
    }

    async fn resume_subscriber(&self) {
        let (world, ledger) = (Rc::clone(&self.world), Rc::clone(&self.ledger));
        mqtt::Session { world, ledger, client_id: SUBSCRIBER.to_owned(), qos: Qos::Two }.spawn_subscriber().await;
    }

    /// Strikes the node of the bystanders' neighbours with each fault for so many ms, beginning one each second.
    async fn beside_bystanders(&self, faults: &[(Fault, u64)]) -> Attempt {
        let cast = Cast { neighbour: FAR, witness: NEAR, is_subscriber_stalled: false, floods: true };
        bystanders::start(&self.world, cast).await;
        for (fault, lasts_ms) in faults {
            sleep(Duration::from_secs(1)).await;
            self.inject(*fault, FAR, *lasts_ms).await;
        }

        while !self.world.health.borrow().condition().is_sound() {
            sleep(TICK).await;
        }
        Ok(())
    }

    /// Returns once the fault is in effect.
    async fn inject(&self, fault: Fault, node: usize, lasts_ms: u64) {
        self.world.order.set(Some(Order { fault, node, lasts_ms }));
        sleep(Duration::from_millis(2 * self.world.plan.step_ms)).await;
    }

    /// Publishes one message, and waits for its outcome.
    async fn publish(&self, sender: &mut Sender) -> Attempt {
        let (id, body) = self.ledger.send(0, 0);
        sender.send(id, &body, &self.ledger.properties(id));
        while sender.pending().len() > 0 {
            for (id, outcome) in sender.exchange(&self.world, &self.ledger, TICK).await? {
                self.ledger.resolve(id, outcome);
            }
        }
        Ok(())
    }

    async fn consumer(&self, queue: &str, priority: i64) -> Attempt<Consumer> {
        let subscription = Subscription::open(&self.ledger, self.world.new_id(), NEAR, queue);
        let receiver = Receiver::open(NEAR, queue, receiver::Mode::Consume, 100, priority).await?;
        Ok(Consumer { receiver, subscription })
    }

    /// The deliveries that arrive within a second, with their tags.
    async fn receive(&self, consumer: &mut Consumer) -> Attempt<Vec<(u64, Held)>> {
        let until = now() + 1_000;
        let mut received = Vec::new();
        while now() < until {
            for delivery in consumer.receiver.exchange(TICK).await? {
                let id = self.ledger.identify(&delivery.body).ok_or("an unknown message")?;
                received.push((delivery.tag, consumer.subscription.deliver(id, delivery.redelivered)));
            }
        }
        Ok(received)
    }

    /// Acknowledges what arrives within three seconds.
    async fn drain(&self, mut consumer: Consumer) -> Attempt {
        for _ in 0..3 {
            for delivery in self.receive(&mut consumer).await? {
                consumer.settle(delivery, Settlement::Ack);
            }
        }
        Ok(())
    }
}

/// A connection on another node than its session's queue.
async fn subscribe_without_reading() -> Attempt<mqtt::Connection> {
    let mut first = mqtt::Connection::open(HOME, SUBSCRIBER, true, None).await?;
    first.subscribe(QUEUE, Qos::Two).await?;
    first.disconnect().await?;
    mqtt::Connection::open(FAR, SUBSCRIBER, true, None).await
}

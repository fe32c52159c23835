//! A queue that is handed from machine to machine behaves like a classic queue that never was.

use std::collections::BTreeSet;

use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::dead_letter;
use super::subject::{Flow, Observation, Outcome, Subject, Subscription};
use crate::classic::{Config, ConsumerTimeout, Overflow};
use crate::quorum::Attributes;
use crate::{Put, SessionLoss};

#[derive(Debug, Clone, Copy)]
enum Setting {
    MaxLength(Option<u64>),
    MaxLengthBytes(Option<u64>),
    MessageTtl(Option<u64>),
    ConsumerTimeout(Option<u64>),
    Expires(Option<u64>),
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Publish(Attributes, Option<Put>),
    /// Of an earlier publish.
    Resend(u64),
    Get {
        node: u64,
        timeout_ms: Option<u64>,
    },
    Attach {
        node: u64,
        subscription: Subscription,
    },
    Grant {
        which: usize,
        credit: u32,
    },
    Cancel(usize),
    Remove(usize),
    Settle(usize, Outcome),
    Purge,
    Configure(Setting),
    EndSession {
        node: u64,
    },
    LoseNode(u64),
    ReturnNode(u64),
    Wait {
        ms: u64,
    },
    HandOver,
}

struct Run {
    subject: Subject,
    published: u64,
    lost_nodes: BTreeSet<u64>,
}

impl Run {
    fn new(config: Config) -> Self {
        Run { subject: Subject::new(config), published: 0, lost_nodes: BTreeSet::new() }
    }

    /// Returns the reply to the step as a number, and all else that can be seen after it.
    fn take(&mut self, step: Step) -> (u64, Observation) {
        let subject = &mut self.subject;
        let mut reply = 0;
        match step {
            Step::Publish(attributes, put) => {
                self.published += 1;
                reply = subject.publish_with(self.published, attributes, put).into();
            }
            Step::Resend(_) if self.published == 0 => {}
            Step::Resend(seq) => reply = subject.publish(1 + seq % self.published, None).into(),
            // No request comes from a node that is lost.
            Step::Get { node, .. } | Step::Attach { node, .. } if self.lost_nodes.contains(&node) => {}
            Step::Get { node, timeout_ms } => reply = subject.get_on(node, timeout_ms).is_some().into(),
            Step::Attach { node, subscription } => reply = subject.attach(node, subscription).into(),
            Step::Grant { which, credit } => subject.grant(which, credit),
            Step::Cancel(which) => subject.cancel(which),
            Step::Remove(which) => subject.remove(which),
            Step::Settle(which, outcome) => subject.settle(which, outcome),
            Step::Purge => reply = subject.purge(),
            Step::Configure(setting) => subject.configure(|config| match setting {
                Setting::MaxLength(limit) => config.max_length = limit,
                Setting::MaxLengthBytes(limit) => config.max_length_bytes = limit,
                Setting::MessageTtl(ms) => config.message_ttl_ms = ms,
                Setting::ConsumerTimeout(ms) => config.consumer_timeout_ms = ms,
                Setting::Expires(ms) => config.expires_ms = ms,
            }),
            Step::EndSession { node } => subject.lose(node, SessionLoss::Gone),
            Step::LoseNode(node) => {
                self.lost_nodes.insert(node);
                subject.lose(node, SessionLoss::NoConnection);
            }
            Step::ReturnNode(node) => {
                self.lost_nodes.remove(&node);
                subject.node_up(node);
            }
            Step::Wait { ms } => {
                for _ in 0..ms {
                    subject.now_ms += 1;
                    subject.advance();
                }
            }
            Step::HandOver => subject.hand_over(),
        }
        (reply, subject.observe())
    }
}

/// All times are even. A message expires 1 ms after its time to live, so no expiry ties with a consumer's timeout.
fn ms(least: u64, most: u64) -> impl Strategy<Value = u64> {
    (least / 2..=most / 2).prop_map(|half| 2 * half)
}

fn timeout() -> impl Strategy<Value = Option<u64>> {
    option::weighted(0.25, ms(4, 40))
}

fn publish() -> impl Strategy<Value = Step> {
    let priority = select(vec![None, Some(1), Some(40), Some(255)]);
    let put = option::weighted(0.15, select(vec![Put::WithinLimit, Put::BeyondLimit, Put::BeyondLimitAndTtl]));
    (priority, option::weighted(0.3, ms(0, 16)), 0..2u32, put).prop_map(|(priority, ttl_ms, delivery_count, put)| {
        Step::Publish(Attributes { delivery_count, priority, ttl_ms }, put)
    })
}

fn subscription() -> impl Strategy<Value = Subscription> {
    let flow = prop_oneof![6 => (0..4u32).prop_map(Flow::Prefetch), 1 => Just(Flow::NoAck), 2 => Just(Flow::Credit)];
    (flow, select(vec![0, 0, 0, 5]), prop::bool::weighted(0.15), timeout(), timeout()).prop_map(
        |(flow, priority, exclusive, own_ms, default_ms)| Subscription {
            flow,
            priority,
            exclusive,
            timeout: ConsumerTimeout { own_ms, default_ms },
        },
    )
}

fn setting() -> impl Strategy<Value = Setting> {
    prop_oneof![
        option::of(0..8u64).prop_map(Setting::MaxLength),
        option::of(0..200u64).prop_map(Setting::MaxLengthBytes),
        option::of(ms(0, 30)).prop_map(Setting::MessageTtl),
        option::of(ms(4, 40)).prop_map(Setting::ConsumerTimeout),
        option::of(ms(2, 100)).prop_map(Setting::Expires),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let outcomes = [Outcome::Acknowledged, Outcome::Rejected].into_iter();
    let outcome = select(outcomes.chain([false, true].map(|failed| Outcome::Requeued { failed })).collect::<Vec<_>>());
    prop_oneof![
        16 => publish(),
        2 => any::<u64>().prop_map(Step::Resend),
        4 => (1..=3u64, timeout()).prop_map(|(node, timeout_ms)| Step::Get { node, timeout_ms }),
        4 => (1..=3u64, subscription()).prop_map(|(node, subscription)| Step::Attach { node, subscription }),
        2 => (0..2usize, 0..4u32).prop_map(|(which, credit)| Step::Grant { which, credit }),
        2 => (0..5usize).prop_map(Step::Cancel),
        2 => (0..5usize).prop_map(Step::Remove),
        10 => (0..4usize, outcome).prop_map(|(which, outcome)| Step::Settle(which, outcome)),
        1 => Just(Step::Purge),
        2 => setting().prop_map(Step::Configure),
        2 => (1..=3u64).prop_map(|node| Step::EndSession { node }),
        2 => (2..=3u64).prop_map(Step::LoseNode),
        2 => (2..=3u64).prop_map(Step::ReturnNode),
        6 => ms(2, 8).prop_map(|ms| Step::Wait { ms }),
        4 => Just(Step::HandOver),
    ]
}

fn config() -> impl Strategy<Value = Config> {
    let overflow = select(vec![Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDlx]);
    (select(vec![0, 1, 200]), option::of(0..8u64), overflow, any::<bool>(), prop::bool::weighted(0.3)).prop_map(
        |(max_priority, max_length, overflow, has_exchange, single_active)| {
            let dead_letter = dead_letter(false).filter(|_| has_exchange);
            Config { max_priority, max_length, overflow, dead_letter, single_active, ..Config::default() }
        },
    )
}

proptest! {
    #[test]
    fn no_client_can_tell_a_handover(config in config(), steps in prop::collection::vec(step(), 0..150)) {
        let mut moved = Run::new(config.clone());
        let mut plain = Run::new(config);
        for step in steps.into_iter().chain([Step::Get { node: 1, timeout_ms: None }; 30]) {
            let expected = plain.take(if matches!(step, Step::HandOver) { Step::Wait { ms: 0 } } else { step });
            prop_assert_eq!(moved.take(step), expected, "after {:?}", step);
        }
    }
}

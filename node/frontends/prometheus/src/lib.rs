//! Metrics in Prometheus' text format, under RabbitMQ's names.
//!
//! [`router`] serves the endpoints. A node reports its own clients and the queues that it leads, so a cluster's value
//! is the sum over its nodes. A scrape asks no other node and wakes no hibernating queue.

mod ages;
mod clients;
mod disk;
mod endpoint;
mod flows;
mod logs;
mod node;
mod queues;
mod raft;
mod selection;
mod streams;
mod topology;
mod topology_requests;
mod traffic;

pub use endpoint::{Settings, router};

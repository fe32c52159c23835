//! Consumers: how they start and end, their deliveries, and the client's settlements.

pub(super) mod consumer;
pub(super) mod consumers;
pub(super) mod deliver;
pub(super) mod feed;
pub(super) mod flow;
pub(super) mod get;
mod resync;
pub(super) mod settle;
pub(super) mod streams;
pub(super) mod subscribe;
pub mod unacked;

//! Messages and definitions that move between brokers, or to and from files.

mod backup;
mod forwarding;
mod migrate;
mod standby;

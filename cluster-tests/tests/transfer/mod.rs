//! Messages and definitions that move between brokers, or to and from files.

mod backup;
mod buckets;
mod forwarding;
mod migrate;
mod migration_guide;
mod standby;

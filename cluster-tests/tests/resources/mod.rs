//! Memory, disk space and processor time: their limits, and their use at scale.

mod alarms;
mod backlog;
mod growth;
mod held_publishes;
mod idle;
mod limits;
mod many_bindings;
mod many_definitions;
mod many_queues;
mod memory_budget;
mod old_message;
mod scattered_messages;
mod slow_consumer;

//! Checks that a fuzz target shares with a test.

pub mod amqp10;

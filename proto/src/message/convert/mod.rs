//! Converts a stored message for its consumer: one module per protocol that messages are delivered with.

mod amqp091;

//! The messaging protocols, as clients see them.

pub mod amqp10;
mod busy_channels;
mod channels;
mod clients;
mod compatibility;
mod differential;
mod java;
mod mqtt;
mod nesting;
mod settings;
mod stomp;
mod web_amqp;

//! The command line.

use crate::{Error, Options, Protocol, Report, amqp10, declarations, limit, mqtt, stomp};

/// The subcommands of `warren perf`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Drives a broker over AMQP 0-9-1
    Amqp091(Options),
    /// The same over AMQP 1.0, where --prefetch is the link credit
    Amqp10(Options),
    /// The same over the stream protocol, with stream:// URIs; --prefetch is the credit in chunks
    Stream(Options),
    /// The same over STOMP, with receipts as confirms; --uri is for AMQP 0-9-1, which prepares the queues
    Stomp(stomp::Options),
    /// Drives a broker over MQTT
    Mqtt(mqtt::messages::Options),
    /// Measures the rate and the memory of MQTT connections
    MqttConnections(mqtt::connections::Options),
    /// Measures the memory of idle AMQP 1.0 connections
    Amqp10Idle(amqp10::idle::Options),
    /// Declares, binds and deletes queues over AMQP 0-9-1
    Declarations(declarations::Options),
    /// Measures how many single confirms of three replicas this machine allows, without a broker
    Limit(limit::Options),
}

impl Command {
    /// Generates the load. Blocks until the run ends.
    pub fn run(self) -> Result<Report, Error> {
        match self {
            Command::Amqp091(options) => crate::run(Protocol::Amqp091, options),
            Command::Amqp10(options) => crate::run(Protocol::Amqp10, options),
            Command::Stream(options) => crate::run(Protocol::Stream, options),
            Command::Stomp(options) => stomp::run(options),
            Command::Mqtt(options) => mqtt::messages::run(options),
            Command::MqttConnections(options) => mqtt::connections::run(options),
            Command::Amqp10Idle(options) => amqp10::idle::run(options),
            Command::Declarations(options) => declarations::run(options),
            Command::Limit(options) => limit::run(options),
        }
    }
}

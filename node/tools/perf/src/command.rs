//! The command line.

use crate::{Error, Options, Protocol, Report, amqp10, declarations, limit, mqtt, stomp};

/// The subcommands of `warren perf`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Drives a broker over AMQP 0-9-1
    #[command(after_help = "Example:\n  warren perf amqp091 --size 1024 --duration 5")]
    Amqp091(Options),
    /// The same over AMQP 1.0, where --prefetch is the link credit
    #[command(after_help = "Example:\n  warren perf amqp10 --size 1024 --duration 5")]
    Amqp10(Options),
    /// The same over the stream protocol, with stream:// URIs; --prefetch is the credit in chunks
    #[command(after_help = "Example:\n  warren perf stream --uri stream://guest:guest@localhost:5552 --duration 5")]
    Stream(Options),
    /// The same over STOMP, with receipts as confirms; --uri is for AMQP 0-9-1, which prepares the queues
    #[command(after_help = "Example:\n  warren perf stomp --queue-type classic --duration 5")]
    Stomp(stomp::Options),
    /// Drives a broker over MQTT
    #[command(after_help = "Example:\n  warren perf mqtt --qos 1")]
    Mqtt(mqtt::messages::Options),
    /// Measures the rate and the memory of MQTT connections
    #[command(after_help = "Example:\n  warren perf mqtt-connections --connections 100")]
    MqttConnections(mqtt::connections::Options),
    /// Measures the memory of idle AMQP 1.0 connections
    #[command(after_help = "Example:\n  warren perf amqp10-idle --connections 100 --pids 4711")]
    Amqp10Idle(amqp10::idle::Options),
    /// Declares, binds and deletes queues over AMQP 0-9-1
    #[command(after_help = "Example:\n  warren perf declarations --queues 100")]
    Declarations(declarations::Options),
    /// Measures how many single confirms of three replicas this machine allows, without a broker
    #[command(after_help = "Example:\n  warren perf limit --directory /var/tmp")]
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

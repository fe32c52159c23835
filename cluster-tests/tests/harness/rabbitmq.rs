//! A real RabbitMQ for the tests that need one.

use std::process::Command;

use serde_json::{Value, json};
use warren_cluster_tests::PortBlock;

const PLUGINS: [&str; 4] =
    ["rabbitmq_shovel_management", "rabbitmq_federation_management", "rabbitmq_stream_management", "rabbitmq_mqtt"];

/// A RabbitMQ that `rabbitmq.sh` installs and runs.
pub struct RabbitMq {
    version: &'static str,
    cluster: &'static str,
    plugins: String,
    data: tempfile::TempDir,
    ports: PortBlock,
}

impl RabbitMq {
    pub fn start(version: &'static str, cluster: &'static str) -> Self {
        RabbitMq::start_with(version, cluster, &[])
    }

    /// Starts it with further plugins.
    pub fn start_with(version: &'static str, cluster: &'static str, plugins: &[&str]) -> Self {
        let plugins = [&PLUGINS[..], plugins].concat().join(",");
        let rabbit =
            RabbitMq { version, cluster, plugins, data: tempfile::tempdir().unwrap(), ports: PortBlock::new() };
        assert!(rabbit.script("start").status().is_ok_and(|status| status.success()));
        rabbit
    }

    fn script(&self, verb: &str) -> Command {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/rabbitmq.sh"));
        command
            .args([verb, self.cluster])
            .env("BENCH_RABBITMQ_VERSION", self.version)
            .env("BENCH_RABBITMQ_DATA", self.data.path())
            .env("BENCH_RABBITMQ_PORT", self.ports.amqp(0).to_string())
            .env("BENCH_RABBITMQ_PLUGINS", &self.plugins);
        command
    }

    /// Where it is installed.
    pub fn prefix(&self) -> String {
        let output = self.script("prefix").output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    pub fn describe(&self) -> Value {
        json!([{"amqp": self.ports.amqp(0), "http": self.ports.amqp(0) + 4, "mqtt": self.ports.amqp(0) - 3000, "stream": self.ports.amqp(0) - 3100}])
    }
}

impl Drop for RabbitMq {
    fn drop(&mut self) {
        let _ = self.script("wipe").status();
    }
}

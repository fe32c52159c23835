//! The kinds of program that a run can test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::rabbitmq;

/// What the nodes of a run are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// Warren with the test service, failpoints and unsafe switches.
    Tested,
    /// Warren as it is shipped, which is observed through its commands.
    Release,
    /// RabbitMQ.
    RabbitMq,
}

impl Program {
    /// Whether a path names RabbitMQ. It is recognised by its files, since its script starts a node whatever the
    /// arguments are.
    pub fn is_rabbitmq(path: &Path) -> bool {
        let is_server =
            |path: PathBuf| path.ends_with("rabbitmq-server") && path.with_file_name("rabbitmq-env").exists();
        path.canonicalize().is_ok_and(is_server)
    }

    /// Recognises the program at a path.
    pub fn detect(path: &Path) -> io::Result<Program> {
        if Program::is_rabbitmq(path) {
            return Ok(Program::RabbitMq);
        }

        let path = path.canonicalize()?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("rabbitmq") {
            // Such wrappers change the user, the cookie or the log files to those of the system's own broker.
            return Err(io::Error::other(
                "name the rabbitmq-server that has rabbitmq-env beside it, such as /usr/lib/rabbitmq/bin/rabbitmq-server",
            ));
        }

        let help = Command::new(&path).args(["server", "--help"]).output()?.stdout;
        match String::from_utf8_lossy(&help) {
            help if help.contains("--unsafe-no-fsync") => Ok(Program::Tested),
            help if help.contains("--data-dir") => Ok(Program::Release),
            _ => Err(io::Error::other("it is neither warren nor rabbitmq-server")),
        }
    }

    /// The path, version and SHA-256 digest of a program of this kind.
    pub fn describe(self, path: &Path) -> io::Result<Value> {
        let version = match self {
            Program::RabbitMq => rabbitmq::version(&path.canonicalize()?),
            Program::Tested | Program::Release => {
                String::from_utf8_lossy(&Command::new(path).arg("--version").output()?.stdout).trim().to_owned()
            }
        };
        let sha256: String = Sha256::digest(fs::read(path)?).iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(json!({"path": path, "version": version, "sha256": sha256}))
    }
}

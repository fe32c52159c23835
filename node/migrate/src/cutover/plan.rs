//! The plan that the operator writes, and the state that is kept beside it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::amqp::Amqp;
use crate::api::{Api, Name, TIMEOUT};
use crate::error::{Error, Result};
use crate::file;
use crate::http::{self, Flags};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub source: Addresses,
    pub target: Addresses,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    api: String,
    amqp: String,
    password_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
}

pub struct Cluster {
    pub api: Api,
    pub amqp: Amqp,
}

impl Addresses {
    /// `name` is the plan's key, for errors.
    pub fn http(&self, name: &'static str, timeout: Duration) -> Result<http::Api> {
        let flags = Flags { url: name, password_file: "password_file", ca_file: "ca_file" };
        http::Api::new(&flags, &self.api, self.password_file.as_deref(), self.ca_file.as_deref(), timeout)
    }

    pub fn connect(&self, name: &'static str) -> Result<Cluster> {
        Ok(Cluster { amqp: Amqp::new(&self.amqp, name)?, api: Api::connect(self.http(name, TIMEOUT)?)? })
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct State {
    /// The API URLs of source and target.
    pub clusters: Option<[String; 2]>,
    /// How many steps are complete.
    pub done: usize,
    /// Whether the next one has begun.
    pub begun: bool,
    /// The source's virtual hosts, and their names in the target.
    pub vhosts: BTreeMap<String, String>,
    /// The source's shovels and upstreams, by API path. They must not run in both clusters at once.
    pub held_back: BTreeMap<String, Value>,
    pub counts: Option<Vec<Count>>,
}

/// A source queue and its counterpart when the drain began.
#[derive(Serialize, Deserialize)]
pub struct Count {
    pub queue: Name,
    pub ready: u64,
    pub target_depth: u64,
    pub target_published: u64,
}

/// The parser's message is left out: it quotes the input, which has passwords.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    serde_json::from_slice(&file::read(path, file::LARGE)?).map_err(|error| Error::Plan {
        path: path.into(),
        line: error.line(),
        column: error.column(),
    })
}

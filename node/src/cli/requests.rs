//! Sends a command's requests to the node.

use std::time::Duration;

use serde_json::{Map, Value};
use warren_management::wire::{PROGRESS, Request};

use super::Call;
use super::target::{Failure, NodeReply};
use crate::process::exit::Exit;

/// A command that may take so long tells how far it is.
const LONG: Duration = Duration::from_secs(600);

impl Call {
    pub(super) async fn ask(&self) -> Exit {
        match self.call(self.command.remote_name, self.timeout).await {
            Ok(reply) => self.show(reply),
            Err(failure) => self.failed(&failure),
        }
    }

    pub(super) async fn call(&self, command: &str, timeout: Duration) -> Result<NodeReply, Failure> {
        self.call_with(command, timeout, []).await
    }

    /// A call with more arguments than the command line has.
    pub(super) async fn call_with<const N: usize>(
        &self,
        command: &str,
        timeout: Duration,
        more: [(&str, Value); N],
    ) -> Result<NodeReply, Failure> {
        let mut args = self.args.clone();
        args.extend(more.map(|(name, value)| (name.to_owned(), value)));
        let shows_progress = self.timeout >= LONG && !self.globals.quiet && !self.globals.silent;
        if shows_progress {
            args.insert(PROGRESS.to_owned(), Value::Bool(true));
        }
        self.target.call(command, &self.request(args, &self.globals.vhost, &self.columns, timeout), timeout).await
    }

    /// A list of a virtual host, for commands that show several.
    pub(super) async fn list(&self, command: &str, vhost: &str, columns: &[String]) -> Result<NodeReply, Failure> {
        let request = self.request(Map::new(), vhost, columns, self.timeout);
        self.target.call(command, &request, self.timeout).await
    }

    pub(super) fn request(
        &self,
        args: Map<String, Value>,
        vhost: &str,
        columns: &[String],
        timeout: Duration,
    ) -> Request {
        Request {
            node: self.target.node.to_string(),
            args,
            vhost: vhost.to_owned(),
            columns: columns.to_vec(),
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

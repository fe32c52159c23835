//! `warren backup` and `warren messages`: connects [`warren_backup`] to a node.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use warren_backup::cli::{Command, Invocation, NodeOptions};
use warren_backup::{Link, METHOD, Reply, Request};
use warren_management::{Code, Error};

use super::arguments::Globals;
use super::target::Target;
use crate::config::environment::{self, Environment};
use crate::exit::Exit;

/// For one request. The longest is the import of all definitions.
const TIMEOUT: Duration = Duration::from_secs(600);

struct Remote {
    runtime: Runtime,
    target: Target,
}

/// Runs a subcommand.
pub fn run(invocation: &Invocation<impl Command>) -> Exit {
    match Remote::new(&invocation.node).and_then(|link| Ok(invocation.run(&link)?)) {
        Ok(0) => Exit::Ok,
        Ok(_) => Exit::Warnings,
        Err(error) => {
            complain!("Error: {error}");
            error.code.into()
        }
    }
}

impl Remote {
    fn new(options: &NodeOptions) -> Result<Self, Error> {
        let globals = Globals {
            node: options.node.clone(),
            address: options.address.clone(),
            data_dir: options.data_dir.clone(),
            secret_file: options.cookie_file.clone(),
            ..Globals::default()
        };
        let target = Target::new(&globals, &Environment::new(&environment::process));
        let target = target.map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::internal)?;
        Ok(Remote { runtime, target })
    }
}

impl Link for Remote {
    fn call(&self, mut request: Request) -> Result<Reply, Error> {
        request.node = Some(self.target.node.to_string());
        let call = async { self.target.start(METHOD, request.encode(), TIMEOUT).await?.one().await };
        Reply::decode(self.runtime.block_on(call))
    }
}

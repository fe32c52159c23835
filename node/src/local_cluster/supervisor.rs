//! Starts the nodes of a local cluster, reports those that exit, and starts them again on request. A node that was
//! removed from the cluster stays down, also in later runs, until it is requested.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::control::{Control, StartRequest};
use super::{Directory, Error, Layout, Node, greeting};
use crate::config::environment;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

enum State {
    /// Started again for a command that waits for the outcome.
    Starting(StartRequest),
    Running,
    Exited,
}

pub struct Supervisor {
    program: PathBuf,
    directory: Directory,
    control: Control,
    /// All nodes, including those that were removed from the cluster.
    layouts: Vec<Layout>,
    /// The nodes that were started in this run.
    nodes: Vec<(Node, State)>,
}

impl Supervisor {
    pub fn new(directory: Directory, layouts: Vec<Layout>) -> Result<Self, Error> {
        let control = Control::open(&directory)?;
        Ok(Supervisor {
            program: crate::server::app::INSTALLED.clone(),
            directory,
            control,
            layouts,
            nodes: Vec::new(),
        })
    }

    /// Runs until a node fails its first start, or no node is left.
    pub async fn run(&mut self) -> Result<(), Error> {
        for layout in &self.layouts {
            self.configure(layout)?;
            if self.directory.is_removed(&layout.name) {
                say!("{}", removal_notice(&self.program, &self.directory, &layout.name));
            } else {
                let node = self.spawn(layout.clone())?;
                self.nodes.push((node, State::Running));
            }
        }

        self.wait_ready().await?;
        let nodes: Vec<&Node> = self.nodes.iter().map(|(node, _)| node).collect();
        greeting::print(&nodes, &self.directory, &self.program);

        while !self.nodes.iter().all(|(_, state)| matches!(state, State::Exited)) {
            sleep(POLL_INTERVAL).await;
            self.watch().await;
            if let Some(request) = self.control.poll() {
                self.start_again(request);
            }
        }
        Err(Error::AllExited)
    }

    pub fn has_nodes(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Stops the nodes in order. Those that are left when this is dropped are killed.
    pub async fn stop(mut self) {
        self.nodes.iter_mut().for_each(|(node, _)| node.terminate());
        while self.nodes.iter_mut().any(|(node, _)| node.is_running()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes a node's configuration. Removed nodes are not among its peers, or it would report them as missing.
    fn configure(&self, layout: &Layout) -> Result<(), Error> {
        let mut peers = self.layouts.clone();
        peers.retain(|peer| peer.name == layout.name || !self.directory.is_removed(&peer.name));
        let text = format!(
            "# Rewritten by each start of `warren local-cluster`. WARREN_RUN_CONFIG adds lines.\n{}{}\n",
            layout.configuration(&peers),
            environment::process("WARREN_RUN_CONFIG").unwrap_or_default()
        );
        std::fs::write(self.directory.configuration(&layout.name), text)
            .map_err(|error| Error::Spawn(self.directory.path().to_owned(), error))
    }

    fn spawn(&self, layout: Layout) -> Result<Node, Error> {
        Node::spawn(&self.program, &self.directory, layout, None)
            .map_err(|error| Error::Spawn(self.directory.path().to_owned(), error))
    }

    /// Asks all nodes in each round, since the one that is not ready may only be waiting for one that has failed.
    async fn wait_ready(&mut self) -> Result<(), Error> {
        loop {
            let mut all_ready = true;
            for (node, state) in &mut self.nodes {
                match node.poll_ready().await {
                    Ok(is_ready) => all_ready &= is_ready,
                    // A node that was removed while it was down learns of that only now.
                    Err(_) if node.was_removed() => {
                        say!("{}", archive(&self.program, &self.directory, &node.layout.name));
                        *state = State::Exited;
                    }
                    Err(error) => return Err(error),
                }
            }
            self.nodes.retain(|(_, state)| !matches!(state, State::Exited));

            if all_ready {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch(&mut self) {
        for (node, state) in &mut self.nodes {
            let name = node.layout.name.clone();
            *state = match std::mem::replace(state, State::Exited) {
                State::Starting(request) => match node.poll_ready().await {
                    Ok(false) => State::Starting(request),
                    Ok(true) => {
                        say!("{name} is running again, as process {}.", node.pid());
                        request.reply(Ok(()));
                        State::Running
                    }
                    Err(error) => {
                        let error =
                            if node.was_removed() { archive(&self.program, &self.directory, &name) } else { error };
                        complain!("Error: {error}");
                        request.reply(Err(&error));
                        node.terminate();
                        State::Exited
                    }
                },
                State::Running if node.is_running() => State::Running,
                State::Running if node.was_removed() => {
                    say!("{}", archive(&self.program, &self.directory, &name));
                    State::Exited
                }
                State::Running => {
                    let command = greeting::start_command(&self.program, &self.directory, &name);
                    say!("{name} has exited; its log is {}. Start it again:  {command}", node.log.display());
                    State::Exited
                }
                State::Exited => State::Exited,
            };
        }
    }

    fn start_again(&mut self, request: StartRequest) {
        let name = request.name.clone();
        let Some(layout) = self.layouts.iter().find(|layout| layout.name == name).cloned() else {
            return request.reply(Err(&Error::NoSuchNode(name, self.layouts.len())));
        };
        if self.nodes.iter_mut().any(|(node, _)| node.layout.name == name && node.is_running()) {
            return request.reply(Err(&Error::AlreadyRunning(name)));
        }

        match self.spawn(layout) {
            Ok(started) => {
                self.nodes.retain(|(node, _)| node.layout.name != name);
                self.nodes.push((started, State::Starting(request)));
            }
            Err(error) => request.reply(Err(&error)),
        }
    }
}

/// Archives the data of a node that was removed, and returns what to tell the user. A failure stops no other node.
fn archive(program: &Path, directory: &Directory, name: &str) -> Error {
    match directory.archive(name) {
        Ok(()) => removal_notice(program, directory, name),
        Err(error) => Error::Archive(name.to_owned(), error),
    }
}

fn removal_notice(program: &Path, directory: &Directory, name: &str) -> Error {
    Error::Removed { name: name.to_owned(), command: greeting::start_command(program, directory, name) }
}

//! Starts the nodes of a local cluster, reports those that exit, and starts them again on request.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;

use super::control::{Control, StartRequest};
use super::{Directory, Error, Layout, Node, greeting};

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
    nodes: Vec<(Node, State)>,
}

impl Supervisor {
    pub fn new(directory: Directory) -> Result<Self, Error> {
        let control = Control::open(&directory)?;
        Ok(Supervisor { program: crate::server::app::INSTALLED.clone(), directory, control, nodes: Vec::new() })
    }

    /// Runs until a node fails its first start, or no node is left.
    pub async fn run(&mut self, layouts: Vec<Layout>) -> Result<(), Error> {
        for layout in &layouts {
            std::fs::write(self.directory.configuration(&layout.name), layout.configuration(&layouts))
                .map_err(|error| Error::Spawn(self.directory.path().to_owned(), error))?;
            let node = self.spawn(layout.clone())?;
            self.nodes.push((node, State::Running));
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

    fn spawn(&self, layout: Layout) -> Result<Node, Error> {
        Node::spawn(&self.program, &self.directory, layout)
            .map_err(|error| Error::Spawn(self.directory.path().to_owned(), error))
    }

    /// Asks all nodes in each round, since the one that is not ready may only be waiting for one that has failed.
    async fn wait_ready(&mut self) -> Result<(), Error> {
        loop {
            let mut all_ready = true;
            for (node, _) in &mut self.nodes {
                all_ready &= node.poll_ready().await?;
            }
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
                        complain!("Error: {error}");
                        request.reply(Err(&error));
                        node.terminate();
                        State::Exited
                    }
                },
                State::Running if node.is_running() => State::Running,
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
        let Some(at) = self.nodes.iter().position(|(node, _)| node.layout.name == request.name) else {
            let error = Error::NoSuchNode(request.name.clone(), self.nodes.len());
            return request.reply(Err(&error));
        };
        let (node, _) = &mut self.nodes[at];
        let started = if node.is_running() {
            Err(Error::AlreadyRunning(request.name.clone()))
        } else {
            let layout = node.layout.clone();
            self.spawn(layout)
        };
        match started {
            Ok(node) => self.nodes[at] = (node, State::Starting(request)),
            Err(error) => request.reply(Err(&error)),
        }
    }
}

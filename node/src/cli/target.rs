//! Which node a command is for and how it is reached: its admin socket in the data directory, else its peer port with
//! the cluster's secret.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use warren_management::Error;
use warren_management::wire::{AREA, Reply, Request, Row};
use warren_net::{TlsConnector, TlsOptions};
use warren_raft::transport::{CallError, CallReplies, CallTarget, ClientTls, Encryption, client_call};

use super::arguments::Globals;
use super::error::InputError;
use crate::config::bitnami::Bitnami;
use crate::config::env_file::EnvFile;
use crate::config::environment::{self, Environment};
use crate::config::settings::{NodeName, PEER_PORT};
use crate::config::{self, Overrides};
use crate::data_dir;
use crate::local_cluster::Directory;

/// Rows of one reply at most.
const MAX_ROWS: usize = 10_000_000;
/// Begins the reason why there is no way to a node.
const NO_SOCKET: &str = "no admin socket";

/// A node and the way to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// The node.
    pub node: NodeName,
    data_dir: PathBuf,
    address: Option<String>,
    /// The secret that was given; without one, each call looks for it, since a node that starts may just have made it.
    secret: Option<String>,
    tls: ClientTls,
}

/// A reply.
#[derive(Clone, Debug, Default)]
pub struct NodeReply {
    /// What the command says.
    pub value: Value,
    /// The rows of a listing.
    pub rows: Vec<Row>,
    /// A long text.
    pub text: String,
    /// Why it is not complete, if so.
    pub refusal: Option<Error>,
}

/// Why there is no reply.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The node cannot be reached.
    Unreachable(String),
    /// The node does not accept the secret.
    Authentication(String),
    /// It took too long.
    Timeout,
}

impl Target {
    /// The node that options and environment name.
    pub fn new(globals: &Globals, environment: &Environment<'_>) -> Result<Self, InputError> {
        let overrides = Overrides {
            data_dir: globals.data_dir.clone(),
            node: globals.node.clone(),
            long_names: globals.long_names,
            ..Overrides::default()
        };
        let (_, rabbitmq) = warren_config::files::locate(Path::new("/etc"), &overrides, environment);
        // Errors in `rabbitmq-env.conf` are ignored here. The node reports them when it boots.
        let mut script = EnvFile::load(rabbitmq.as_deref(), environment, &mut Vec::new());
        let is_named_by_file = script.take_name(&overrides, environment);
        let read = |name: &str| script.variable(name, environment);
        let environment = &Environment::new(&read);
        let bitnami = Bitnami::detect(&overrides, environment);
        let read = |name: &str| bitnami.variable(name);
        let environment = &Environment::new(&read);

        let long = globals.long_names || environment.flag("USE_LONGNAME");
        let name = globals.node.clone().or_else(|| environment.value("NODENAME"));
        let node = NodeName::parse(name.as_deref().unwrap_or("rabbit"), &environment::host_name(long))
            .map_err(|error| InputError::InvalidNodeName(error.into()))?;
        let data_dir = config::data_dir(&overrides, environment);
        let is_directed = globals.address.is_some() || data_dir::node_dir(&data_dir, &node).exists();
        // Ignore a name from `rabbitmq-env.conf` when looking for a local cluster. That file may belong to a RabbitMQ
        // on this machine.
        let asked = name.as_deref().filter(|_| !is_named_by_file);
        let local = if is_directed { None } else { local_cluster_node(asked, &data_dir) };
        let (node, data_dir) = local.unwrap_or((node, data_dir));
        let secret = match (&globals.secret, &globals.secret_file) {
            (Some(secret), _) => Some(secret.clone()),
            (None, Some(file)) => {
                let text = std::fs::read_to_string(file);
                Some(text.map_err(|error| InputError::UnreadableFile { path: file.clone(), error })?.trim().to_owned())
            }
            (None, None) => environment.value("ERLANG_COOKIE"),
        };
        let address = globals.address.clone();
        let encryption =
            if environment.flag("CTL_ALLOW_PLAINTEXT") { Encryption::Preferred } else { Encryption::Required };
        let tls = ClientTls { certificates: certificates(environment)?, encryption };
        Ok(Target { node, data_dir, address, secret, tls })
    }

    /// Reaches a node that cannot encrypt in plain text. A node that has the flag `warren_0.11.0` still refuses that.
    pub fn allow_plaintext(&mut self) {
        self.tls.encryption = Encryption::Preferred;
    }

    /// A node that has its admin socket in `data_dir`.
    pub fn local(node: NodeName, data_dir: PathBuf) -> Self {
        Target { node, data_dir, address: None, secret: None, tls: ClientTls::default() }
    }

    /// The socket or address to call. A socket is taken only from the node's own directory.
    fn way(&self) -> (CallTarget, String) {
        let secret = self.secret.clone().or_else(|| data_dir::find_secret(&self.data_dir)).unwrap_or_default();
        if let Some(address) = &self.address {
            return (CallTarget::Address(address.clone()), secret);
        }
        let socket = data_dir::admin_socket(&self.data_dir, &self.node);
        // Never fall back to TCP for a node of a local cluster: another of its nodes may have the default peer port.
        let is_of_local_cluster = || Directory::of_data(&self.data_dir).and_then(|run| run.node(self.node.as_str()));
        if Path::new(&socket).exists() || is_of_local_cluster().is_some() {
            return (CallTarget::Unix(socket), secret);
        }
        let host = self.node.host();
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        (CallTarget::Address(format!("{host}:{PEER_PORT}")), secret)
    }

    /// Adds to the reason for a failed connection what the data directory says about the node.
    fn explain(&self, why: &str) -> String {
        if self.address.is_some() {
            return why.to_owned();
        }
        let path = data_dir::admin_socket(&self.data_dir, &self.node);
        let socket = data_dir::connect(&path);
        if socket.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            // A user who may not look into the directory cannot tell whether the socket is there.
            let denied =
                format!("permission denied for {}: run the command with sudo, or as the node's user", path.display());
            return if why.starts_with(NO_SOCKET) { denied } else { format!("{denied} ({why})") };
        }

        let is_closed =
            socket.is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused));
        match (is_closed, data_dir::node_dir(&self.data_dir, &self.node).exists()) {
            (true, true) => format!("the node is not running ({why})"),
            (true, false) => format!(
                "{why}\nThere is no such node in {}. --node and --data-dir select another, as in: \
                 --node w1@localhost --data-dir run/data",
                self.data_dir.display()
            ),
            (false, _) => why.to_owned(),
        }
    }

    /// Whether the node runs on this machine.
    pub fn is_local(&self) -> bool {
        matches!(self.way().0, CallTarget::Unix(_)) || matches!(self.node.host(), "localhost" | "127.0.0.1")
    }

    /// Calls a method of the node.
    pub async fn start(&self, method: &str, payload: Bytes, timeout: Duration) -> Result<CallReplies, CallError> {
        let (way, secret) = self.way();
        if secret.is_empty() && matches!(way, CallTarget::Address(_)) {
            let why = format!(
                "{NO_SOCKET} in {} and no secret to connect over the network with",
                data_dir::node_dir(&self.data_dir, &self.node).display()
            );
            return Err(CallError::Unreachable(self.explain(&why)));
        }
        client_call(way, secret.as_bytes(), self.tls.clone(), method, payload, timeout).await.map_err(|error| {
            match error {
                CallError::Unreachable(why) => CallError::Unreachable(self.explain(&why)),
                error => error,
            }
        })
    }

    /// Asks the node.
    pub async fn call(&self, command: &str, request: &Request, timeout: Duration) -> Result<NodeReply, Failure> {
        let mut text = String::new();
        let gather = |piece: &str| {
            text.push_str(piece);
            true
        };
        let reply = self.follow(command, request, timeout, gather).await?;
        Ok(NodeReply { text, ..reply })
    }

    /// Asks the node, and hands each piece of a long text to `take` as it comes, until that returns false.
    pub async fn follow(
        &self,
        command: &str,
        request: &Request,
        timeout: Duration,
        mut take: impl FnMut(&str) -> bool,
    ) -> Result<NodeReply, Failure> {
        let payload = serde_json::to_vec(request).unwrap_or_default();
        let mut replies = self.start(&format!("{AREA}{command}"), payload.into(), timeout).await?;
        let mut response = NodeReply::default();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(bytes) => match serde_json::from_slice(&bytes) {
                    Ok(Reply::Ok(value)) => response.value = value,
                    Ok(Reply::Rows(rows)) if response.rows.len() + rows.len() <= MAX_ROWS => response.rows.extend(rows),
                    Ok(Reply::Text(piece)) if take(&piece) => {}
                    Ok(Reply::Text(_)) => break,
                    Ok(Reply::Progress { done, total }) => complain!("{done} of {total} done"),
                    Ok(Reply::Rows(_)) => return Err(Failure::Unreachable("the reply is too large".to_owned())),
                    Err(error) => return Err(Failure::Unreachable(format!("malformed reply: {error}"))),
                },
                Err(CallError::Failed { code, message }) => {
                    response.refusal = Some(Error::from_wire(&code, message));
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(response)
    }
}

/// The named node, or else a running one, of the local cluster that has this data directory. If that is only the
/// default, the local cluster in the working directory is taken.
fn local_cluster_node(name: Option<&str>, data_dir: &Path) -> Option<(NodeName, PathBuf)> {
    let is_default = data_dir == Path::new(config::DEFAULT_DATA_DIR);
    let directory = if is_default { Directory::nearby() } else { Directory::of_data(data_dir) }?;
    let node = name.map_or_else(|| directory.running_node(), |name| directory.node(name))?;
    Some((node, directory.data()))
}

/// The certificates for the peer port, if any `WARREN_CTL_TLS_*` variable is set.
fn certificates(environment: &Environment<'_>) -> Result<Option<TlsConnector>, InputError> {
    let mut options: Option<TlsOptions> = None;
    for key in ["cacertfile", "certfile", "keyfile", "password"] {
        if let Some((value, origin)) = environment.get(&format!("CTL_TLS_{}", key.to_uppercase())) {
            options
                .get_or_insert_default()
                .set(key, &value)
                .map_err(|error| InputError::InvalidTlsVariable { origin, error: error.into() })?;
        }
    }
    options.as_ref().map(TlsConnector::new).transpose().map_err(|error| InputError::UnusableTlsOptions(error.into()))
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::AuthenticationFailed(why) => Failure::Authentication(why),
            CallError::Unreachable(why) => Failure::Unreachable(why),
            CallError::TimedOut(_) => Failure::Timeout,
            CallError::Failed { code, message } => Failure::Unreachable(format!("{code}: {message}")),
        }
    }
}

//! The node's side of the command line: maps each command's arguments to a call of `warren_management` or the broker,
//! and the result to replies. Commands about the process itself (its log, host and configuration) are served here.

pub mod access;
pub mod arguments;
pub mod checks;
pub mod cluster;
pub mod connections;
pub mod diagnosis;
pub mod dispatch;
pub mod environment;
pub mod history;
pub mod host;
pub mod log;
pub mod metadata;
mod next_release;
pub mod node;
pub mod plugins;
pub mod policies;
pub mod queues;
pub mod relocation;
pub mod response;
pub mod rolling_restart;
pub mod shovels;
pub mod standby;
pub mod state;
pub mod streams;
pub mod tls;
mod turns;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use warren_broker::access::Principal;
use warren_broker::operations::Context;
use warren_management::wire::{AREA, PROGRESS, Reply, Request};
use warren_management::{Actor, Code, Error, Process, Progress, Result};
use warren_raft::transport::{CallHandler, IncomingCall, Replies};

use state::NodeState;

/// The column of `quorum_status` that only queues which are spread over zones have.
pub const ZONE_COLUMN: &str = "AZ";

/// Every caller has the admin socket or the cluster secret.
pub const OPERATOR: &Actor = &Actor::Operator;
/// Longest wait for one queue or node during a listing.
const ITEM_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of an operation that another node carries out, if the caller gives none.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);

/// Serves the admin protocol.
pub struct Admin(pub Arc<NodeState>);

impl CallHandler for Admin {
    fn call(&self, call: IncomingCall, replies: Replies) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            if let Err(error) = self.serve(call, &replies).await {
                replies.fail(error.word(), error.message).await;
            }
        })
    }
}

impl Admin {
    fn check_name(&self, expected: &str) -> Result<()> {
        let own = self.0.configuration.node.as_str();
        if !expected.is_empty() && expected != own {
            return Err(unavailable(format!(
                "node name mismatch: expected '{expected}', but '{own}' listens at that address; choose a node with -n"
            )));
        }
        Ok(())
    }

    /// Its requests and replies carry pages of messages, so they are not JSON alone.
    async fn serve_backup(&self, call: &IncomingCall, replies: &Replies) -> Result<()> {
        let request = warren_backup::Request::decode(&call.payload)?;
        self.check_name(request.node.as_deref().unwrap_or_default())?;
        let max_message_size = self.0.configuration.settings.limits.max_message_size as usize;
        let node =
            warren_backup::Node { broker: Arc::clone(self.0.broker()?), actor: Actor::Operator, max_message_size };
        let reply = node.serve(request).await?.encode();
        replies.send(reply).await;
        Ok(())
    }

    async fn serve(&self, call: IncomingCall, replies: &Replies) -> Result<()> {
        if call.method == warren_backup::METHOD {
            return self.serve_backup(&call, replies).await;
        }
        let unknown = || unavailable(format!("unknown method `{}`", call.method));
        let command = call.method.strip_prefix(AREA).ok_or_else(unknown)?;
        let request: Request =
            serde_json::from_slice(&call.payload).map_err(|error| invalid(format!("malformed request: {error}")))?;
        self.check_name(&request.node)?;
        let turn = turns::take(&self.0, command, &request).await?;
        let (progress, mut reports) = Progress::watched();
        let mut work = pin!(dispatch::run(dispatch::Call {
            state: &self.0,
            command,
            request: &request,
            progress: &progress,
            rehearsal: None
        }));
        loop {
            tokio::select! {
                outcome = &mut work => {
                    let _reply = turn.map(|turn| turn.finish(None));
                    return outcome?.send(replies).await;
                }
                Ok(()) = reports.changed(), if request.flag(PROGRESS) => {
                    let (done, total) = *reports.borrow_and_update();
                    response::send(replies, &Reply::Progress { done, total }).await?;
                }
            }
        }
    }
}

/// The caller of an operation that clients have too.
fn context(request: &Request) -> Context {
    Context { user: Principal::system("rmq-cli"), vhost: request.vhost.as_str().into(), connection: 0 }
}

/// The wait for one queue or node: short enough that a partial listing reaches the caller in time.
fn item_timeout(request: &Request) -> Duration {
    request.timeout().map_or(ITEM_TIMEOUT, |timeout| (timeout * 3 / 4).min(ITEM_TIMEOUT))
}

pub fn operation_timeout(request: &Request) -> Duration {
    request.timeout().unwrap_or(OPERATION_TIMEOUT)
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::Invalid, message)
}

fn unavailable(message: impl Into<String>) -> Error {
    Error::new(Code::Unavailable, message)
}

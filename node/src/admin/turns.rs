//! Which commands are listings, and so wait for their turn.

use warren_management::listings::{self, ListingPermit, Rows, Subject};
use warren_management::wire::Request;
use warren_management::{Process, Result};

use super::state::NodeState;

/// Waits for the command's turn. `None` if it needs none.
pub async fn take<'a>(state: &'a NodeState, command: &str, request: &Request) -> Result<Option<ListingPermit<'a>>> {
    let vhost = (!request.flag("global")).then_some(request.vhost.as_str());
    let (subject, vhost) = match command {
        "export_definitions" => (Subject::Definitions, None),
        "list_queues" | "list_unresponsive_queues" | "list_attention" => (Subject::Queues, vhost),
        "list_exchanges" => (Subject::Exchanges, vhost),
        "list_bindings" => (Subject::Bindings, vhost),
        _ if !command.starts_with("list_") => return Ok(None),
        _ if ["connections", "channels", "consumers", "publishers"].iter().any(|end| command.ends_with(end)) => {
            (Subject::Clients, None)
        }
        _ => (Subject::Settings, None),
    };

    let broker = state.broker()?;
    let estimate = listings::estimate(broker, subject, vhost, Rows::All);
    ListingPermit::take(broker.sessions().budget(), estimate).await.map(Some)
}

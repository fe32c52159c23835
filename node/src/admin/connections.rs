//! Commands that list and close client connections, and list their consumers.

use std::time::Duration;

use warren_broker::{Broker, CloseReason};
use warren_management::connections::{self, Filter};
use warren_management::sessions::{self, Client};
use warren_management::wire::Request;
use warren_management::{Listing, Process, logins, queues};

use super::response::{CommandResult, done, listing, reply, rows};
use super::{OPERATOR, item_timeout};
use crate::frontends;

/// The connections of the protocols that have no listing of their own.
pub async fn list(broker: &Broker, timeout: Duration) -> CommandResult {
    let mut all = connections::list(broker, timeout).await;
    all.items.retain(|connection| !frontends::listings().any(|own| own.covers(connection)));
    listing(all, "nodes")
}

/// The connections of one protocol, with its columns.
pub async fn list_protocol(broker: &Broker, command: &str, timeout: Duration) -> CommandResult {
    let own = frontends::listings().find(|listing| listing.command == command);
    let own = own.ok_or_else(|| super::invalid(format!("no protocol has the command `{command}`")))?;

    let Listing { items, unresponsive } = connections::list(broker, timeout).await;
    let items = items.into_iter().filter(|connection| own.covers(connection)).map(own.row).collect();
    listing(Listing { items, unresponsive }, "nodes")
}

/// The consumers of a virtual host. Their nodes are asked only if a column describes the client.
pub async fn list_consumers(process: &dyn Process, request: &Request) -> CommandResult {
    let found = queues::consumers(process.broker()?, &request.vhost, item_timeout(request)).await?;
    if !Client::COLUMNS.iter().any(|column| request.wants(column)) {
        return listing(found, "queues");
    }

    let items = sessions::with_clients(process, found.items, |consumer| Some(consumer.channel_pid.to_string())).await?;
    listing(Listing { items, unresponsive: found.unresponsive }, "queues")
}

pub async fn close(broker: &Broker, request: &Request) -> CommandResult {
    reply(connections::close(broker, OPERATOR, &request.text("pid")?.parse()?, request.text("reason")?).await)
}

pub async fn close_all(broker: &Broker, request: &Request) -> CommandResult {
    let filter = Filter { vhost: (!request.flag("global")).then_some(request.vhost.as_str()), user: None };
    let reason = request.text("reason")?;
    let limit = request.number::<usize>("limit")?.filter(|limit| *limit > 0);
    let delay = Duration::from_millis(request.number("per-connection-delay")?.unwrap_or(0));
    if limit.is_none() && delay.is_zero() {
        return reply(
            connections::close_all(broker, OPERATOR, filter, &CloseReason::Operator(reason.to_owned())).await,
        );
    }
    let limit = limit.unwrap_or(usize::MAX);
    reply(connections::close_gradually(broker, OPERATOR, filter, reason, limit, delay, item_timeout(request)).await)
}

pub async fn close_all_of_user(broker: &Broker, request: &Request) -> CommandResult {
    let filter = Filter { vhost: None, user: Some(request.text("user")?) };
    let reason = CloseReason::Operator(request.text("reason")?.to_owned());
    reply(connections::close_all(broker, OPERATOR, filter, &reason).await)
}

/// `list_node_auth_attempt_stats`.
pub fn login_attempts(broker: &Broker, request: &Request) -> CommandResult {
    if request.flag("by-source") { rows(logins::by_source(broker)) } else { rows(logins::by_protocol(broker)) }
}

/// `reset_node_auth_attempt_metrics`.
pub fn reset_logins(broker: &Broker) -> CommandResult {
    logins::reset(broker);
    done()
}

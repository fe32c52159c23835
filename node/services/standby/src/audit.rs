//! Records the calls that a primary serves in its history.

use warren_broker::Broker;
use warren_broker::events::{UNKNOWN_USER, acting_user};
use warren_management::history::Operation;

use crate::metadata;
use crate::protocol::{Call, Scope};

/// The entry for a call of the cluster `caller`, unless the call neither copies nor changes anything.
pub fn operation(broker: &Broker, call: &Call, caller: u64) -> Option<Operation> {
    let vhosts = |scope: &Scope| match scope.all {
        true => metadata::vhost_names(&broker.metadata().projections().load()),
        false => scope.vhosts.clone(),
    };
    let user = acting_user();
    let named = |command| Operation::new(command, user.as_deref().unwrap_or(UNKNOWN_USER));

    let operation = match call {
        Call::Describe(()) | Call::CheckCovered(_) => return None,
        Call::ReadMetadata(request) => named("standby_copy_definitions").with("vhosts", vhosts(&request.scope)),
        Call::ReadQueues(_) => named("standby_copy_messages"),
        Call::Yield(request) => named("standby_yield").with("vhosts", vhosts(&request.scope)),
    };
    Some(operation.with("name", format!("{caller:016x}")))
}

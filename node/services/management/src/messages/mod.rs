//! Publishing, fetching, peeking at and selecting single messages, without a client connection.

mod conditions;
mod deaths;
pub mod properties;
mod publish;
mod read;

use std::time::Duration;

use warren_broker::operations::Context;
use warren_broker::session::registry::Sessions;
use warren_broker::stats::Protocol;
use warren_broker::{Broker, EventReceiver, Session};

pub use conditions::{Conditions, InvalidCondition, Reason};
pub use deaths::Deaths;
pub use publish::{Publication, publish};
pub use read::{Amount, Peek, Rendering, get, peek, peek_for_peer};

/// How long a queue may take to confirm a publish or to apply settlements.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

fn open_session(broker: &Broker, caller: &Context) -> (Session, EventReceiver) {
    let (events, receiver) = Sessions::channel(broker.entry_reader());
    let mut session = Session::open(broker.router(), events);
    session.count_as(Protocol::Http, &caller.vhost);
    (session, receiver)
}

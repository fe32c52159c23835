//! What a session's owner calls. Each method passes the call to the parts that it concerns, in the right order.

mod commit;
mod consume;
mod publish;
mod report;
mod wait;

//! The methods that a session's owner calls. Each one calls the affected parts of the session in the required order.

mod atomic_commit;
mod commit;
mod consume;
mod publish;
mod report;
mod wait;

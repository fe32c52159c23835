//! A warm standby: a cluster that follows virtual hosts of another, until it is promoted.
//!
//! All state is one [record](warren_metastore::records::Standby) in the metadata. The commands [`follow`], [`promote`]
//! and [`promote_planned`] change its role, and the [`Service`] on the metadata leader does what the role asks for.
//! After a crash, the next leader therefore goes on from the record.
//!
//! | role | work | ends with | |---|---|---| | following | copies metadata, and has the queue host copy the queues |
//! promoting | | promoting | turns the copies into queues that serve | promoted | | yielding | the primary's part of a
//! planned promotion: stops, and awaits the outcome | following, or promoting |
//!
//! A standby calls its primary over a [`Link`], which ends in [`serve`]. The primary needs no configuration for its
//! standbys.

mod audit;
mod checkpoint;
mod coverage;
mod error;
mod follow;
mod follower;
mod heartbeat;
mod link;
mod link_names;
mod metadata;
mod origin;
mod primary;
mod promotion;
mod protocol;
mod service;
mod state;
mod switchover;
mod yielding;

pub use error::Error;
pub use follow::{Follow, follow};
pub use link::{Dialer, HttpDialer, Link, LinkError};
pub use primary::serve;
pub use promotion::{Promotion, promote, promote_for_drill};
pub use service::Service;
pub use switchover::{Uncovered, own_url, promote_planned};

//! Everything of Warren's that crosses a wire or reaches a disk, as pure codecs: no sockets, no clock, no runtime.
//!
//! Start at [`message::Message`], the container that a queue stores: it keeps a message in the form in which it was
//! published, so that it is converted only for a consumer of another protocol.
//!
//! | module | what it encodes |
//! |---|---|
//! | [`amqp091`], [`amqp10`], [`mqtt`], [`stomp`], [`stream`] | the frames or packets of each client protocol |
//! | [`message`], [`table`] | stored messages, and the field tables of arguments and headers |
//! | [`path`] | names in addresses and URIs |
//! | [`batch`] | the commands in one Raft log entry |
//! | [`ids`] | the identities of nodes, groups, members and sessions |
//! | [`peer`], [`test_service`] | the gRPC messages between nodes, and those of the consistency tests |

pub mod amqp091;
pub mod amqp10;
pub mod batch;
pub mod egress;
pub mod ids;
pub mod message;
pub mod mqtt;
pub mod path;
pub mod peer;
pub mod stomp;
pub mod stream;
pub mod table;
pub mod test_service;

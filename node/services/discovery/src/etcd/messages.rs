//! The part of etcd's package `etcdserverpb` that discovery uses. Other fields are not sent, and are skipped in replies.
//!
//! Keys and values are bytes in etcd. Those that Warren writes are text, which has the same encoding.

use prost::{Enumeration, Message, Oneof};

/// The request of a method.
pub trait Call: Message + Clone + 'static {
    /// The path of the method.
    const PATH: &'static str;
    /// `()` where nothing in the reply matters.
    type Reply: Message + Default + 'static;
}

macro_rules! calls {
    ($($request:ty => $reply:ty, $path:literal;)*) => {$(
        impl Call for $request {
            const PATH: &'static str = $path;
            type Reply = $reply;
        }
    )*};
}

calls! {
    AuthenticateRequest => AuthenticateResponse, "/etcdserverpb.Auth/Authenticate";
    RangeRequest => RangeResponse, "/etcdserverpb.KV/Range";
    PutRequest => (), "/etcdserverpb.KV/Put";
    TxnRequest => (), "/etcdserverpb.KV/Txn";
    LeaseGrantRequest => LeaseGrantResponse, "/etcdserverpb.Lease/LeaseGrant";
    // This method takes a stream. With one request and one reply, that is a unary call on the wire.
    LeaseKeepAliveRequest => (), "/etcdserverpb.Lease/LeaseKeepAlive";
    LeaseRevokeRequest => (), "/etcdserverpb.Lease/LeaseRevoke";
}

#[derive(Clone, Message)]
pub struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub password: String,
}

#[derive(Clone, Message)]
pub struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub token: String,
}

/// A linearizable read.
#[derive(Clone, Message)]
pub struct RangeRequest {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub range_end: String,
}

#[derive(Clone, Message)]
pub struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

#[derive(Clone, Message)]
pub struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

#[derive(Clone, Message)]
pub struct PutRequest {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub value: String,
    /// 0 for a key that never expires.
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

#[derive(Clone, Message)]
pub struct DeleteRangeRequest {
    #[prost(string, tag = "1")]
    pub key: String,
}

/// Carries out `success` if all comparisons hold.
#[derive(Clone, Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
}

/// A test for equality, which is the default of the omitted field `result`.
#[derive(Clone, Message)]
pub struct Compare {
    #[prost(enumeration = "CompareTarget", tag = "2")]
    pub target: i32,
    #[prost(string, tag = "3")]
    pub key: String,
    #[prost(oneof = "Operand", tags = "5, 7")]
    pub operand: Option<Operand>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum CompareTarget {
    /// Never sent. It is what an absent field means.
    Version = 0,
    Create = 1,
    Value = 3,
}

#[derive(Clone, Oneof)]
pub enum Operand {
    #[prost(int64, tag = "5")]
    CreateRevision(i64),
    #[prost(string, tag = "7")]
    Value(String),
}

#[derive(Clone, Message)]
pub struct RequestOp {
    #[prost(oneof = "Operation", tags = "2, 3")]
    pub operation: Option<Operation>,
}

#[derive(Clone, Oneof)]
pub enum Operation {
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRangeRequest),
}

#[derive(Clone, Message)]
pub struct LeaseGrantRequest {
    /// Seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
}

#[derive(Clone, Message)]
pub struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    pub id: i64,
}

#[derive(Clone, Message)]
pub struct LeaseKeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, Message)]
pub struct LeaseRevokeRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

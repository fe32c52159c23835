//! The AMQP 1.0 codec. Section numbers refer to the OASIS standard.
//!
//! Decoding borrows from the input and allocates nothing: a [`Value`] is a scalar or a view of an encoded compound, and
//! a [`Performative`] is a struct of such views. [`Sections`] locates the parts of a message without rewriting them.

pub mod address;
mod composite;
pub mod condition;
mod encode;
pub mod filter;
mod frame;
mod messaging;
mod performative;
mod sections;
mod serial;
mod table;
mod value;

pub use composite::{Binary, Decode, Symbol, descriptor};
pub use encode::{Encode, Encoded, MapWriter, write_array, write_descriptor, write_list, write_map};
pub use frame::{
    AMQP_HEADER, EMPTY_FRAME, Frame, FrameError, FrameKind, MIN_MAX_FRAME_SIZE, SASL_HEADER, write_frame,
    write_sasl_frame, write_transfer,
};
pub use messaging::{Accepted, DeliveryState, Header, Modified, Properties, Rejected, Released, Source, Target};
pub use performative::{
    Attach, Begin, Close, Detach, Disposition, End, Error, Flow, Open, Performative, ReceiverSettleMode, Role,
    SaslChallenge, SaslInit, SaslMechanisms, SaslOutcome, SaslResponse, SenderSettleMode, Transfer,
};
pub use sections::{Sections, check_annotations};
pub use serial::{DeliveryCount, DeliveryId, TransferId};
pub use table::Unrepresentable;
pub use value::{Array, DecodeError, List, MAX_DEPTH, Map, Value};

#[cfg(test)]
mod tests;

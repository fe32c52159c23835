//! Serial numbers (RFC 1982). Each sequence has a type of its own, and none is `Ord`.

use super::composite::Decode;
use super::encode::Encode;
use super::value::{DecodeError, Value};

macro_rules! serials {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct $name(pub u32);

        impl $name {
            /// The number `n` steps later.
            #[inline]
            pub fn plus(self, n: u32) -> Self {
                $name(self.0.wrapping_add(n))
            }

            /// Steps from `earlier` to this number; negative if that one is later.
            #[inline]
            pub fn since(self, earlier: Self) -> i32 {
                self.0.wrapping_sub(earlier.0) as i32
            }

            /// What is left at this number of a window or credit that was granted at `start`; at most 2^31 - 1.
            pub fn remaining(self, start: Self, granted: u32) -> u32 {
                (i64::from(granted) - i64::from(self.since(start))).clamp(0, i32::MAX.into()) as u32
            }
        }

        impl Encode for $name {
            #[inline]
            fn encode(&self, out: &mut bytes::BytesMut) {
                self.0.encode(out);
            }
        }

        impl Decode<'_> for $name {
            #[inline(always)]
            fn decode(value: Value<'_>) -> Result<Self, DecodeError> {
                u32::decode(value).map($name)
            }
        }
    )*};
}

serials! {
    /// Numbers the transfer frames of a session.
    TransferId
    /// Numbers the deliveries of a session.
    DeliveryId
    /// Counts the credit that a link has used.
    DeliveryCount
}

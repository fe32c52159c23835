//! Deliveries to AMQP 0-9-1 consumers.

use bytes::BytesMut;

use crate::amqp091::PropertiesRef;
use crate::message::annotations::{RECEIVED_STAMP, is_public};
use crate::message::head::HIDES_BCC;
use crate::message::stamps::RECEIVED_HEADER;
use crate::message::{DeliveryCounts, KeysHeader, Message};
use crate::table::FieldValue;

impl Message {
    /// Writes the property block for a delivery: as published but without `BCC`, with the `x-` annotations as headers,
    /// with `x-acquired-count` if its queue has delivered it before, and with `x-delivery-count` if it has failed in any
    /// queue (both as `l`). A message of another protocol needs
    /// [`into_amqp091`](Self::into_amqp091) first.
    #[inline]
    pub fn write_delivered_properties(&self, counts: DeliveryCounts, out: &mut BytesMut) {
        let block = self.property_block();
        if counts == DeliveryCounts::default() && !self.has(HIDES_BCC) && self.annotations().is_empty() {
            out.extend_from_slice(block);
        } else {
            self.write_changed_properties(counts, out);
        }
    }

    fn write_changed_properties(&self, counts: DeliveryCounts, out: &mut BytesMut) {
        let mut without_bcc = BytesMut::new();
        let mut stamped = BytesMut::new();
        let mut properties = self.properties();
        if self.has(HIDES_BCC) {
            properties.write_without_header(KeysHeader::Bcc.name(), &mut without_bcc);
            properties = PropertiesRef::locate(&without_bcc).unwrap_or(PropertiesRef::EMPTY);
        }
        if let Some(seconds) = self.stamped_timestamp() {
            properties.write_with_timestamp(seconds, &mut stamped);
            properties = PropertiesRef::locate(&stamped).unwrap_or(PropertiesRef::EMPTY);
        }
        let public = self.annotations().iter().map_while(Result::ok).filter(|(name, _)| is_public(name));
        let mut added: Vec<_> = public.filter_map(|(name, value)| Some((name, value.to_value().ok()?))).collect();
        added.extend(self.number(RECEIVED_STAMP).map(|ms| (RECEIVED_HEADER, FieldValue::I64(ms))));
        let long = |n: u64| FieldValue::I64(i64::try_from(n).unwrap_or(i64::MAX));
        if counts.acquired > 0 {
            added.push(("x-acquired-count", long(counts.acquired)));
        }
        added.extend(counts.failed.map(|failed| ("x-delivery-count", long(failed))));
        if added.is_empty() {
            out.extend_from_slice(properties.block());
        } else {
            properties.write_with_headers(&added, out);
        }
    }
}

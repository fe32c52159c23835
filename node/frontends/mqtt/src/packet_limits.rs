//! Limits on the topic filters and user properties of one packet.

use warren_proto::mqtt::{Connect, Frame, Packet, Properties, Reason, Version};

use crate::fault::Fault;

/// `mqtt.max_*_per_packet`. `None` is no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct PacketLimits {
    /// Topic filters of a SUBSCRIBE or an UNSUBSCRIBE.
    pub topic_filters: Option<u64>,
    /// User properties of any packet, and of a will.
    pub user_properties: Option<u64>,
}

impl PacketLimits {
    /// Reads a packet of an open connection, unless it exceeds a limit.
    #[inline]
    pub(crate) fn read<'a>(&self, frame: &'a Frame, version: Version) -> Result<Packet<'a>, Fault> {
        let packet = frame.packet(version)?;
        if self.user_properties.is_some() {
            self.check_properties(frame.properties(version)?)?;
        }
        let filters = match &packet {
            Packet::Subscribe { filters, .. } => filters.len(),
            Packet::Unsubscribe { filters, .. } => filters.len(),
            _ => return Ok(packet),
        };
        check(filters, self.topic_filters, "mqtt.max_topic_filters_per_packet")?;
        Ok(packet)
    }

    pub(crate) fn check_connect(&self, connect: &Connect<'_>) -> Result<(), Fault> {
        self.check_properties(connect.properties)?;
        connect.will.map_or(Ok(()), |will| self.check_properties(will.properties))
    }

    fn check_properties(&self, properties: Properties<'_>) -> Result<(), Fault> {
        check(properties.user().count(), self.user_properties, "mqtt.max_user_properties_per_packet")
    }
}

fn check(count: usize, limit: Option<u64>, key: &str) -> Result<(), Fault> {
    match limit {
        Some(limit) if count as u64 > limit => {
            Err(Fault::new(Reason::QUOTA_EXCEEDED, format!("the packet exceeds {key} ({limit})")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::mqtt::kind;

    use super::*;

    #[test]
    fn each_kind_of_packet_may_reach_the_limits_and_not_exceed_them() {
        const PROPERTY: &[u8] = b"\x26\0\x01k\0\x01v";
        let properties = |count: usize| [vec![(count * PROPERTY.len()) as u8], PROPERTY.repeat(count)].concat();
        let frames = |count: usize| {
            [
                (kind::PUBLISH, [b"\0\x01t".to_vec(), properties(count)].concat()),
                (kind::PUBACK, [vec![0, 1, 0], properties(count)].concat()),
                (kind::DISCONNECT, [vec![0], properties(count)].concat()),
                (kind::SUBSCRIBE, [vec![0, 1], properties(count), b"\0\x01t\0".to_vec()].concat()),
                (kind::SUBSCRIBE, [vec![0, 1, 0], b"\0\x01t\0".repeat(count)].concat()),
                (kind::UNSUBSCRIBE, [vec![0, 1, 0], b"\0\x01t".repeat(count)].concat()),
            ]
            .map(|(kind, body)| Frame { kind, body: body.into() })
        };

        let limits = PacketLimits { topic_filters: Some(2), user_properties: Some(2) };
        for (within, beyond) in frames(2).iter().zip(&frames(3)) {
            assert!(limits.read(within, Version::V5).is_ok(), "{within:?}");
            assert_eq!(limits.read(beyond, Version::V5).unwrap_err().reason, Reason::QUOTA_EXCEEDED);
            assert!(PacketLimits::default().read(beyond, Version::V5).is_ok(), "{beyond:?}");
        }
    }
}

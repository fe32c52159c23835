//! Finds the packets that may pass a held PUBLISH: pings, and the acknowledgements of deliveries. No I/O.

use bytes::BytesMut;
use warren_proto::mqtt::kind;

/// The length of the packet at the start of `input`, if that packet is complete (section 2.1.4).
pub fn packet_len(input: &[u8]) -> Option<usize> {
    let digits = input.iter().skip(1).take(4).position(|byte| byte & 0x80 == 0)? + 1;
    let remaining = input[1..=digits].iter().rev().fold(0, |sum, byte| (sum << 7) | usize::from(byte & 0x7F));
    Some(1 + digits + remaining).filter(|len| *len <= input.len())
}

/// Whether any of the packets in `input` is a PUBLISH.
pub fn has_publish(mut input: &[u8]) -> bool {
    while let Some(len) = packet_len(input).filter(|_| !(kind::PUBLISH..kind::PUBACK).contains(&input[0])) {
        input = &input[len..];
    }
    matches!(input.first(), Some(kind::PUBLISH..kind::PUBACK))
}

/// Removes the replies to pings from whole packets of `output`, and returns them.
pub fn take_ping_replies(output: &mut BytesMut) -> BytesMut {
    ReadAhead::default().take(output, &[kind::PINGRESP])
}

/// Positions in an input that grows while its first packet waits.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// The bytes at the start of the input that hold only packets which have to wait.
    searched: usize,
    /// The bytes at the end of the input that were read after the gate was last armed.
    unarmed: usize,
}

impl ReadAhead {
    /// Notes that the input has grown by `len` bytes.
    pub fn extend(&mut self, len: usize) {
        self.unarmed += len;
    }

    /// To be called before packets are taken from the start of the input.
    pub fn rewind(&mut self) {
        self.searched = 0;
    }

    /// Whether the first packet was complete when the gate was last armed.
    pub fn is_armed_for(&self, input: &[u8]) -> bool {
        packet_len(input).is_some_and(|len| len + self.unarmed <= input.len())
    }

    /// Removes the packets that may pass from `input`, and returns them. Both parts keep their order.
    pub fn take_passing(&mut self, input: &mut BytesMut) -> BytesMut {
        self.take(input, &[kind::PINGREQ, kind::PUBACK, kind::PUBREC, kind::PUBCOMP])
    }

    /// Removes only the pings from `input`, and returns their number.
    pub fn take_pings(&mut self, input: &mut BytesMut) -> usize {
        // The acknowledgements stay, so the next search has to pass over this input again.
        let searched = self.searched;
        let mut pings = self.take(input, &[kind::PINGREQ]);
        self.searched = searched;
        std::iter::from_fn(|| packet_len(&pings).map(|len| pings.split_to(len))).count()
    }

    fn take(&mut self, input: &mut BytesMut, kinds: &[u8]) -> BytesMut {
        let armed = input.len().saturating_sub(self.unarmed);
        let mut passing = BytesMut::new();
        let mut at = self.searched;
        while let Some(len) = packet_len(&input[at..]) {
            let end = at + len;
            match input[at] {
                kind::DISCONNECT => break,
                first if kinds.contains(&first) => {
                    passing.extend_from_slice(&input[at..end]);
                    self.unarmed -= end.saturating_sub(armed).min(len);
                }
                _ => {
                    input.copy_within(at..end, self.searched);
                    self.searched += len;
                }
            }
            at = end;
        }

        input.copy_within(at.., self.searched);
        input.truncate(input.len() - passing.len());
        passing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: &[u8] = b"\x30\x05\x00\x01t\xC0\x00";
    const PING: &[u8] = b"\xC0\x00";
    const PUBACK: &[u8] = b"\x40\x02\x00\x01";
    const PUBREL: &[u8] = b"\x62\x02\x00\x01";

    #[test]
    fn pings_and_acknowledgements_pass_however_the_input_is_split() {
        let later = [PING, PUBLISH, PUBACK, PUBREL, PING].concat();
        for size in 1..=later.len() {
            let mut input = BytesMut::from(PUBLISH);
            let mut ahead = ReadAhead::default();
            let mut passed = Vec::new();
            for read in later.chunks(size) {
                input.extend_from_slice(read);
                ahead.extend(read.len());
                passed.extend(ahead.take_passing(&mut input));
            }
            assert_eq!(passed, [PING, PUBACK, PING].concat());
            assert_eq!(input, [PUBLISH, PUBLISH, PUBREL].concat());
            assert!(ahead.is_armed_for(&input));
            assert!(!ahead.is_armed_for(&input[PUBLISH.len()..]));
        }
    }

    #[test]
    fn only_a_complete_packet_has_a_length() {
        let packet = [&[0x30, 0x81, 0x01][..], &[0; 129]].concat();
        assert_eq!(packet_len(&packet), Some(132));
        assert_eq!(packet_len(&packet[..131]), None);
        assert_eq!(packet_len(&[0xFF; 8]), None);
    }

    #[test]
    fn taking_the_pings_leaves_the_acknowledgements_to_a_later_search() {
        let mut input = BytesMut::from(&[PING, PUBLISH, PUBACK, PING].concat()[..]);
        let mut ahead = ReadAhead::default();
        assert_eq!(ahead.take_pings(&mut input), 2);
        assert_eq!(ahead.take_passing(&mut input), PUBACK);
        assert_eq!(input, PUBLISH);
    }
}

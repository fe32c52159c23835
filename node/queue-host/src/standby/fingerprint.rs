//! Tells apart what two clusters wrote at the same position.
//!
//! After an unplanned promotion, both clusters go on from the same index or offset, and can write in the same
//! millisecond. A copy that took its own entry for the primary's would keep its own messages in place of confirmed ones.

use prost::Message;
use warren_proto::batch::Batch;
use warren_proto::stream::Chunk;

use super::wire::TAG;

/// The checksum of one command of an entry. That of the whole entry would differ between the clusters, since each
/// adds its own records and prunes dead commands at its own pace.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Fingerprint {
    /// The command's position in the entry.
    #[prost(uint32, tag = "1")]
    command: u32,
    #[prost(fixed32, tag = "2")]
    crc32c: u32,
}

impl Fingerprint {
    /// Takes the last of the largest commands, which is the most likely to be a message that the primary still has.
    pub fn of(entry: &Batch) -> Self {
        let commands = (0..).zip(entry.iter()).filter(|(_, data)| data.first() != Some(&TAG));
        let largest = commands.max_by_key(|(_, data)| data.len());
        largest.map(|(command, data)| Fingerprint { command, crc32c: crc32c::crc32c(&data) }).unwrap_or_default()
    }

    /// Whether `entry` has the same command. If it has pruned that command, the entry is merely sent again.
    pub fn matches(self, entry: &Batch) -> bool {
        entry.get(self.command as usize).is_some_and(|data| crc32c::crc32c(&data) == self.crc32c)
    }
}

/// The checksum of a chunk's messages.
pub(super) fn chunk_checksum(chunk: &Chunk) -> u32 {
    let (_, entries) = chunk.head_and_entries();
    crc32c::crc32c(entries)
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::BatchBuilder;
    use warren_proto::ids::MachineVersion;

    use super::*;

    fn entry(commands: &[&[u8]]) -> Batch {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        for command in commands {
            builder.push(MachineVersion(0), |out| out.extend_from_slice(command)).unwrap();
        }
        Batch::parse(builder.finish(21_200)).unwrap()
    }

    #[test]
    fn entries_of_one_millisecond_differ_by_their_messages() {
        let own = Fingerprint::of(&entry(&[b"ack", b"order 44"]));
        assert!(!own.matches(&entry(&[b"ack", b"order 69"])));
        assert!(!own.matches(&entry(&[b"ack"])));
    }

    #[test]
    fn a_copied_entry_matches_its_pruned_original() {
        let copied = Fingerprint::of(&entry(&[b"ack", b"order 44", b"ack", &[TAG; 100]]));
        assert!(copied.matches(&entry(&[b"", b"order 44"])));
    }
}

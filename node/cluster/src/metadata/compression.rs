//! Compresses commands that have many operations. Each operation spells out its paths, so most bytes are repeats.

use bytes::Bytes;
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use warren_metastore::machine::MAX_COMMAND;

/// Begins a compressed command. As a protobuf tag it would name the field 0, so no plain command begins with it.
const PREFIX: &[u8] = &[1];
/// A command with fewer operations, as a lone client makes, is not worth the time.
const MIN_OPS: usize = 16;
/// A command with more bytes for each operation consists mostly of payloads, which may not compress at all.
const MAX_BYTES_PER_OP: usize = 2048;
/// The fastest level of DEFLATE.
const LEVEL: u8 = 1;

/// The form in which a command of `ops` operations goes into the log.
pub(super) fn compress(command: Bytes, ops: usize) -> Bytes {
    if ops < MIN_OPS || command.len() > ops * MAX_BYTES_PER_OP {
        return command;
    }
    let compressed = [PREFIX, &compress_to_vec(&command, LEVEL)].concat();
    if compressed.len() < command.len() { compressed.into() } else { command }
}

pub(super) fn is_compressed(stored: &[u8]) -> bool {
    stored.starts_with(PREFIX)
}

/// A command from the log as the machine takes it. A damaged one is returned as it is, and every member refuses it.
pub fn decompress(stored: Bytes) -> Bytes {
    let plain = stored.strip_prefix(PREFIX).and_then(|rest| decompress_to_vec_with_limit(rest, 2 * MAX_COMMAND).ok());
    plain.map_or(stored, Bytes::from)
}

#[cfg(test)]
mod tests {
    use warren_metastore::machine::Write;
    use warren_metastore::records::MqttRetained;

    use super::*;

    fn command(ops: usize) -> Bytes {
        let put = |device| MqttRetained::put("/", &format!("dev.{device}.status"), b"online"[..].into());
        (0..ops).map(put).reduce(Write::and).unwrap().to_bytes(None).into()
    }

    #[test]
    fn many_operations_shrink_and_come_back_whole() {
        let stored = compress(command(32), 32);
        assert!(stored.len() < command(32).len() / 4);
        assert_eq!(decompress(stored), command(32));
    }

    #[test]
    fn short_and_damaged_commands_stay_as_they_are() {
        assert_eq!(compress(command(4), 4), command(4));
        for stored in [command(4), compress(command(32), 32).slice(..40)] {
            assert_eq!(decompress(stored.clone()), stored);
        }
    }
}

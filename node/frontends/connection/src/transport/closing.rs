//! What a transport does between the broker's announcement of a close and the end of the socket.

use bytes::{Buf, BufMut, BytesMut};
use warren_proto::egress::{Egress, FrameSink};

use super::Transport;

/// Bytes of input that [`Transport::count_unread`] looks at. That is more than a socket buffers, and bounds the work
/// for a client that goes on sending.
const MAX_COUNTED: usize = 16 << 20;

impl Transport {
    /// Discards all output that is added from now on. A connection can then go on handling input as usual, although
    /// its protocol allows no frame behind a close. Not for protocols that [mark their messages](Self::end_message).
    pub fn seal(&mut self) {
        self.sealed_len = Some(self.output.len());
    }

    /// Lets further output be written again.
    pub fn unseal(&mut self) {
        self.drop_output_behind_seal();
        self.sealed_len = None;
    }

    #[inline]
    pub(super) fn drop_output_behind_seal(&mut self) {
        if let Some(len) = self.sealed_len.filter(|len| self.output.len() > *len) {
            let all = std::mem::replace(&mut self.output, Egress::new());
            self.output.buffer().put(all.take(len));
        }
    }

    /// Discards what the client has sent so far, and returns how many of its frames count. `take_frame` removes the
    /// next whole frame from the input, and says whether that counts.
    pub fn count_unread(&mut self, mut take_frame: impl FnMut(&mut BytesMut) -> Option<bool>) -> u64 {
        let mut count = 0;
        let mut read = 0;
        loop {
            while let Some(counts) = take_frame(&mut self.input) {
                count += u64::from(counts);
            }
            let before = self.input.len();
            if read >= MAX_COUNTED || !self.try_read().unwrap_or(false) {
                return count;
            }
            // A WebSocket's control frames add nothing to the input.
            read += (self.input.len() - before).max(self.options.min_read);
        }
    }
}

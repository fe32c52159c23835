//! From version 10: ready messages expire wherever they stand, and not only at a head.

use super::{Message, Messages};
use crate::early_expiry::{sweep_cutoff, sweep_time};

impl Messages {
    /// No ready message expires before this time.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        if self.expiring == 0 {
            return None;
        }
        self.returns.earliest_expiry().into_iter().chain(self.bands.earliest_expiry()).min()
    }

    /// When [`take_swept`](Self::take_swept) may find a message next.
    #[inline]
    pub(super) fn next_sweep(&self) -> Option<u64> {
        let expiry_ms = self.earliest_expiry().filter(|_| !self.expires_only_heads)?;
        Some(sweep_time(expiry_ms, self.ready()))
    }

    /// Whether messages may wait for a sweep that no timer is set for, because the last command was of an old version.
    pub fn has_unarmed_sweep(&self) -> bool {
        self.expires_only_heads && self.earliest_expiry().is_some()
    }

    /// Takes up to `limit` expired messages out of the queue, in the order of their expiry. The caller has taken those
    /// at the heads.
    #[inline]
    pub fn take_swept(&mut self, now_ms: u64, limit: usize) -> Vec<Message> {
        let Some(earliest_ms) = self.earliest_expiry() else { return Vec::new() };
        let cutoff_ms = sweep_cutoff(now_ms, self.ready());
        if earliest_ms > cutoff_ms {
            return Vec::new();
        }

        let mut expired = self.returns.take_expired(cutoff_ms, limit);
        expired.extend(self.bands.take_swept(cutoff_ms, limit - expired.len()));
        expired.sort_unstable_by_key(|message| (message.expiry.or_max(), message.reference));
        expired.iter().for_each(|message| self.uncount_ready(message));
        expired
    }
}

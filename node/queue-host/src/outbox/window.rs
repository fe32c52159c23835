//! How much a worker may have unconfirmed at a target, given that target's length limit.

use warren_policy::QuorumSettings;
use warren_queues::quorum::Overflow;

use super::link::BATCH;
use super::source::Strategy;

/// A queue that blocks its publishers takes all that is in flight, so a window is its limit divided by this number.
const WINDOWS_PER_LIMIT: u64 = 10;
/// Keeps a very short queue's consumers busy.
const MIN_ENVELOPES: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EnvelopeWindow {
    pub envelopes: usize,
    /// Bytes of bodies. The envelope that passes this number is still sent.
    pub bytes: u64,
}

impl EnvelopeWindow {
    /// For a target without a limit. The quota and the session bound the bytes.
    pub const WIDE: EnvelopeWindow = EnvelopeWindow { envelopes: 2 * BATCH, bytes: u64::MAX };

    /// `prefetch` is the configured window of dead letters that count towards a limit, or that their target may refuse.
    pub fn new(strategy: Strategy, prefetch: u32, target: Option<&QuorumSettings>) -> Self {
        let limited = target.filter(|QuorumSettings { config, .. }| {
            config.overflow == Overflow::RejectPublish && config.max_length.or(config.max_length_bytes).is_some()
        });
        let envelopes = match strategy {
            // What a full target refuses is dropped, so a narrow window would only lose more of a burst.
            Strategy::AtMostOnce => return EnvelopeWindow::WIDE,
            Strategy::Wait if limited.is_none() => return EnvelopeWindow::WIDE,
            Strategy::Wait | Strategy::AtLeastOnce => prefetch.max(1) as usize,
            Strategy::Release(_) | Strategy::Result => EnvelopeWindow::WIDE.envelopes,
        };
        let usual = EnvelopeWindow { envelopes, ..EnvelopeWindow::WIDE };

        let Some(QuorumSettings { config, classic_rules, options, .. }) = limited else { return usual };

        // These queues decide for each publish whether it fits. They could refuse one result and take the next, so they
        // get one at a time.
        if classic_rules.is_some() || options.schedule_ids {
            return if strategy == Strategy::Result { EnvelopeWindow { envelopes: 1, ..usual } } else { usual };
        }

        let share = |limit: Option<u64>| limit.map_or(u64::MAX, |limit| limit / WINDOWS_PER_LIMIT);
        EnvelopeWindow {
            envelopes: share(config.max_length).max(MIN_ENVELOPES).min(envelopes as u64) as usize,
            bytes: share(config.max_length_bytes),
        }
    }
}

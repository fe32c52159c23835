//! How far a stream is copied, and what its copy is known to lack.

use serde::{Deserialize, Serialize};

use super::retention::Retention;

/// The progress of one stream's copy. It is saved in the cutover's state, so that later passes report earlier losses
/// too.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The source's offset at which the copy begins.
    start: u64,
    /// The source's offset at which to go on.
    pub next: u64,
    pub copied: u64,
    /// So many messages at the start of the target's stream are known to be copies, with no client's among them.
    pub unmixed: u64,
    /// The source's retention has removed messages before they were copied.
    overtaken: bool,
    /// The number of offsets that retention removed before they were copied. Warren 0.3 did not count them.
    skipped: u64,
    /// The first offset and the time of the last chunk that was read, by which the stream is recognised.
    pub last_chunk: Option<(u64, u64)>,
    /// The source's stream was deleted and declared again between two passes.
    pub replaced: bool,
    /// The number of offsets that were lost when the target stream was deleted, because the source no longer had them.
    deleted: u64,
    /// The messages that another cutover had copied before the first pass. The target drops that many publishing ids as
    /// duplicates, whatever the messages contain.
    inherited: u64,
    /// Copies that the target's retention has removed.
    pub trimmed: u64,
    /// A shorter retention of the target that the operator has accepted.
    pub accepted: Option<Retention>,
}

impl Progress {
    /// For a source that was declared with the offset `initial` and now begins at `first`, and a target that has had
    /// `sequence` copies.
    pub fn new(initial: u64, first: u64, sequence: u64) -> Self {
        // Start the publishing ids at 0 only if the source is untrimmed. Only then can they match the ids of an earlier
        // copy.
        let copied = if first == 0 || first == initial { 0 } else { sequence };
        Progress { start: first, next: first, copied, inherited: sequence, ..Progress::default() }
    }

    /// Begins again, because the target's stream was declared anew.
    pub fn restart(&mut self, initial: u64, first: u64, sequence: u64) {
        self.skip_to(first);
        *self = Progress {
            deleted: self.deleted + first.saturating_sub(self.start),
            overtaken: self.overtaken,
            skipped: self.skipped,
            replaced: self.replaced,
            accepted: self.accepted,
            ..Progress::new(initial, first, sequence)
        };
    }

    /// Goes on at the beginning of a source that was declared anew.
    pub fn follow_replacement(&mut self) {
        *self = Progress { start: 0, next: 0, last_chunk: None, replaced: true, ..*self };
    }

    /// Passes over the offsets below the source's `initial` one, which never had messages, if the source was empty or
    /// new at the last pass. Its `first` offset must confirm that: earlier releases of both brokers ignore the argument.
    pub fn skip_unused(&mut self, initial: u64, first: u64) {
        if self.next == 0 && first >= initial {
            self.start = initial;
            self.next = initial;
        }
    }

    /// Notes that the source has nothing left to copy before this offset.
    pub fn skip_to(&mut self, offset: u64) {
        if offset > self.next {
            self.overtaken = true;
            self.skipped += offset - self.next;
            self.next = offset;
        }
    }

    /// Describes the known losses. The lines include counts, so that accepting one loss does not accept the next.
    pub fn losses(&self) -> Vec<String> {
        let Progress { skipped, deleted, inherited, .. } = *self;
        let extent = if skipped > 0 { format!(" by up to {skipped} messages") } else { String::new() };
        let lines = [
            self.overtaken.then(|| format!("retention overtook the copy{extent}")),
            (deleted > 0)
                .then(|| format!("its copy was deleted with up to {deleted} messages that the source no longer has")),
            (inherited > 0).then(|| {
                format!("another cutover had copied {inherited} messages, so as many may be missing or repeated")
            }),
        ];
        lines.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_copy_keeps_the_losses_of_the_old_one() {
        let mut progress = Progress::new(0, 10, 0);
        progress.skip_to(10);
        progress.restart(0, 10, 0);
        assert_eq!(progress.losses(), [""; 0]);

        progress.skip_to(15);
        progress.restart(0, 15, 0);
        assert_eq!(progress.losses()[0], "retention overtook the copy by up to 5 messages");
    }

    #[test]
    fn the_offsets_below_an_initial_offset_are_no_loss() {
        let losses_at = |first| {
            let mut progress = Progress::new(1000, 0, 0);
            progress.skip_unused(1000, first);
            progress.skip_to(first);
            assert_eq!(progress.next, first);
            progress.losses()
        };
        assert_eq!(losses_at(1000), [""; 0]);
        assert_eq!(losses_at(1005), ["retention overtook the copy by up to 5 messages"]);

        // These sources have ignored the argument.
        assert_eq!(losses_at(0), [""; 0]);
        assert_eq!(losses_at(7), ["retention overtook the copy by up to 7 messages"]);
    }

    #[test]
    fn the_progress_of_an_earlier_release_is_read() {
        let stored = r#"{"next": 9, "copied": 4, "unmixed": 4, "overtaken": true}"#;
        assert_eq!(serde_json::from_str::<Progress>(stored).unwrap().losses(), ["retention overtook the copy"]);
    }
}

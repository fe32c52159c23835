//! When a command that has not been applied yet is sent again.
//!
//! A writer cannot tell a lost command from a slow one, and every copy that arrives is written to the log. So copies to
//! one leader back off, lest they slow a busy cluster further. A command is mostly lost with its leader or with the link
//! to it, and then the next copy does not wait. A command is not sent again while the node's earlier ones are still being
//! applied, since it is then most likely in line behind them.

use warren_proto::ids::NodeId;

/// The most rounds from one copy to the next. It bounds the delay after an undetected loss, as when a full mailbox
/// drops the command.
const MAX_INTERVAL: u32 = 16;

/// The backoff of one command, in rounds of [`RETRY`](super::RETRY).
#[derive(Debug, Default)]
pub(super) struct Resends {
    /// The leader that the command should have reached when it was last sent.
    leader: Option<NodeId>,
    interval: u32,
    /// Retry intervals since the command was last sent.
    waited: u32,
    /// The number of this node's latest applied command, as of the last round.
    applied: u64,
}

impl Resends {
    /// Puts off the next copy of the command `seq` if an earlier command has been `applied` since the last round.
    pub fn note_progress(&mut self, seq: u64, applied: u64) {
        if std::mem::replace(&mut self.applied, applied) != applied && applied < seq {
            self.interval = (2 * self.interval).min(MAX_INTERVAL);
            self.waited = 0;
        }
    }

    /// Counts a round, and returns whether to send a copy. `leader` is `None` unless one is known and reachable.
    pub fn is_due(&mut self, leader: Option<NodeId>) -> bool {
        if leader.is_none() || leader != self.leader {
            *self = Resends { leader, interval: 1, waited: 0, ..*self };
            return true;
        }

        self.waited += 1;
        let is_due = self.waited >= self.interval;
        if is_due {
            self.interval = (2 * self.interval).min(MAX_INTERVAL);
            self.waited = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due_rounds(resends: &mut Resends, leader: Option<u64>, rounds: u32) -> Vec<u32> {
        (0..rounds).filter(|_| resends.is_due(leader.map(NodeId))).collect()
    }

    #[test]
    fn copies_to_one_leader_back_off_up_to_a_bound() {
        assert_eq!(due_rounds(&mut Resends::default(), Some(1), 64), [0, 1, 3, 7, 15, 31, 47, 63]);
    }

    #[test]
    fn a_new_leader_and_one_that_is_reachable_again_get_a_copy_at_once() {
        let mut resends = Resends::default();
        due_rounds(&mut resends, Some(1), 20);
        assert_eq!(due_rounds(&mut resends, Some(2), 20), [0, 1, 3, 7, 15]);

        due_rounds(&mut resends, None, 1);
        assert_eq!(due_rounds(&mut resends, Some(2), 4), [0, 1, 3]);
    }

    #[test]
    fn a_command_is_sent_again_when_later_ones_pass_it_and_not_while_earlier_ones_are_applied() {
        for (seq, expected) in [(100, &[0][..]), (0, &[0, 1, 3, 7, 15])] {
            let mut resends = Resends::default();
            let due = (0..20).filter(|round| {
                resends.note_progress(seq, round + 1);
                resends.is_due(Some(NodeId(1)))
            });
            assert_eq!(due.collect::<Vec<_>>(), expected);
        }
    }
}

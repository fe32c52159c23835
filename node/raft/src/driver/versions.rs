//! The group's machine version: raised by an entry once every member is known to support it.

use warren_proto::ids::{MachineVersion, MemberUid};
use warren_proto::peer::VersionRange;

use super::group::Group;
use crate::machine::{Role, StateMachine};

/// The machine versions that each member has reported in this term.
#[derive(Default)]
pub(crate) struct MemberVersions(Vec<MemberRange>);

struct MemberRange {
    uid: u64,
    min: u16,
    max: u16,
}

impl MemberVersions {
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Records a member's range, and returns whether it has changed.
    fn note(&mut self, uid: u64, min: u16, max: u16) -> bool {
        match self.0.iter_mut().find(|known| known.uid == uid) {
            Some(known) if (known.min, known.max) == (min, max) => false,
            Some(known) => {
                known.min = min;
                known.max = max;
                true
            }
            None => {
                self.0.push(MemberRange { uid, min, max });
                true
            }
        }
    }

    /// The lowest and highest version that a member supports, if it has reported them.
    pub fn of(&self, uid: MemberUid) -> Option<(u16, u16)> {
        self.0.iter().find(|known| known.uid == uid.0).map(|known| (known.min, known.max))
    }
}

impl<M: StateMachine> Group<M> {
    /// A member said which versions it supports.
    pub fn note_range(&mut self, uid: u64, range: VersionRange) {
        if self.replica.role == Role::Follower {
            return;
        }
        let (Ok(min), Ok(max)) = (u16::try_from(range.min), u16::try_from(range.max)) else { return };
        if self.versions.note(uid, min, max) {
            self.maybe_raise_version();
        }
    }

    /// Whether a candidate with these versions could go on with this group's log.
    pub fn may_lead(&self, range: VersionRange) -> bool {
        let version = u32::from(self.replica.state.version.0);
        (range.min..=range.max).contains(&version)
    }

    /// The version that a ready leader is to raise its group to: all members are known to support more than it has.
    pub fn version_to_raise(&self) -> Option<MachineVersion> {
        if self.replica.role != Role::Leader || self.proposals.appended_version() != self.replica.state.version {
            return None;
        }

        let own = self.replica.state.supported();
        let mut lowest = own.start().0;
        let mut highest = own.end().0;
        for member in self.replica.state.membership.members.iter().filter(|m| m.uid != self.replica.me) {
            let (min, max) = self.versions.of(member.uid)?;
            lowest = lowest.max(min);
            highest = highest.min(max);
        }
        let target = MachineVersion(highest);
        (target > self.replica.state.version && highest >= lowest && self.replica.raw.raft.lead_transferee.is_none())
            .then_some(target)
    }

    /// Appends a version entry where the version is to be raised.
    pub fn maybe_raise_version(&mut self) {
        let Some(target) = self.version_to_raise() else { return };
        self.proposals.raise_version(&mut self.replica, target);
    }
}

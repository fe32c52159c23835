//! The group's machine version: raised by an entry once every member is known to support it.

use warren_proto::ids::{MachineVersion, MemberUid};
use warren_proto::peer::VersionRange;

use crate::driver::replica::Replica;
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
    pub fn note(&mut self, uid: u64, min: u16, max: u16) -> bool {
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

    /// The version that a ready leader is to raise its group to: the oldest that its machine serves, or else the newest
    /// that it allows and all members are known to support. `appended` is the version at the end of its log.
    pub fn target(&self, replica: &Replica<impl StateMachine>, appended: MachineVersion) -> Option<MachineVersion> {
        if replica.role != Role::Leader || replica.raw.raft.lead_transferee.is_some() {
            return None;
        }
        let oldest_served = replica.state.machine.oldest_served();
        if appended < oldest_served {
            return Some(oldest_served);
        }
        if appended != replica.state.version {
            return None;
        }

        let own = replica.state.supported();
        let mut lowest = own.start().0;
        let mut highest = own.end().0.min(replica.state.machine.newest_allowed().0);
        for member in replica.state.membership.members.iter().filter(|m| m.uid != replica.me) {
            let (min, max) = self.of(member.uid)?;
            lowest = lowest.max(min);
            highest = highest.min(max);
        }
        let target = MachineVersion(highest);
        (target > replica.state.version && highest >= lowest).then_some(target)
    }
}

/// Whether a candidate with these versions could go on with this group's log.
pub(in crate::driver) fn may_lead(replica: &Replica<impl StateMachine>, range: VersionRange) -> bool {
    let version = u32::from(replica.state.version.0);
    (range.min..=range.max).contains(&version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn the_version_is_raised_once_and_only_to_what_all_members_support() {
        let (replica, _) = fixture::leader();
        let mut versions = MemberVersions::default();
        versions.note(2, 1, 3);
        assert_eq!(versions.target(&replica, MachineVersion(1)), None);
        versions.note(3, 1, 3);
        assert_eq!(versions.target(&replica, MachineVersion(1)), Some(MachineVersion(2)));
        assert_eq!(versions.target(&replica, MachineVersion(2)), None);
    }

    #[test]
    fn the_version_is_raised_only_as_far_as_the_machine_allows() {
        let (mut replica, _) = fixture::leader();
        replica.state.machine.supported = MachineVersion(1)..=MachineVersion(3);
        let mut versions = MemberVersions::default();
        versions.note(2, 1, 3);
        versions.note(3, 1, 3);

        for (allowed, target) in [(1, None), (2, Some(2)), (4, Some(3))] {
            replica.state.machine.allowed = MachineVersion(allowed);
            assert_eq!(versions.target(&replica, MachineVersion(1)), target.map(MachineVersion));
        }
    }
}

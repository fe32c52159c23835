//! Machine versions.

use std::ops::RangeInclusive;

use warren_proto::ids::MachineVersion;

/// The first version. The [module](super) lists what each one changed.
pub const MV1: MachineVersion = MachineVersion(1);
/// The second version.
pub const MV2: MachineVersion = MachineVersion(2);
/// The third version.
pub const MV3: MachineVersion = MachineVersion(3);
/// The fourth version.
pub const MV4: MachineVersion = MachineVersion(4);
/// The fifth version.
pub const MV5: MachineVersion = MachineVersion(5);
/// The sixth version.
pub const MV6: MachineVersion = MachineVersion(6);
/// The seventh version.
pub const MV7: MachineVersion = MachineVersion(7);
/// The eighth version.
pub const MV8: MachineVersion = MachineVersion(8);
/// The ninth version.
pub const MV9: MachineVersion = MachineVersion(9);
/// The tenth version.
pub const MV10: MachineVersion = MachineVersion(10);
/// The eleventh version.
pub const MV11: MachineVersion = MachineVersion(11);
/// The version that a new group starts at if all its members support it.
pub const LATEST: MachineVersion = MV11;
/// The oldest version at which a queue serves clients. Earlier ones are only replayed from stored logs: a leader raises
/// its queue to this version before it appends a command.
pub const OLDEST_SERVED: MachineVersion = MV9;
/// What this binary can apply.
pub const SUPPORTED: RangeInclusive<MachineVersion> = MV1..=MV11;

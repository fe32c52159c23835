//! What a node can be short of.

/// What a node can be short of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Memory: the process uses more than its watermark.
    Memory,
    /// Free space on the file system of the node's data.
    Disk,
}

impl Resource {
    /// All of them, in the order in which they are shown.
    pub const ALL: [Resource; 2] = [Resource::Memory, Resource::Disk];

    /// Its name, as clients and operators see it.
    pub const fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        }
    }

    /// Its bit in a beat's notice (`proto/peer/peer.proto`).
    const fn bit(self) -> u8 {
        match self {
            Resource::Memory => 1,
            Resource::Disk => 2,
        }
    }
}

/// A set of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Resources(pub(super) u8);

impl Resources {
    /// None.
    pub const NONE: Resources = Resources(0);

    /// Those of a notice. What a newer node may be short of beside is left out.
    pub fn from_bits(bits: u32) -> Self {
        Resource::ALL.into_iter().filter(|resource| bits & u32::from(resource.bit()) != 0).collect()
    }

    /// As they stand in a notice.
    pub fn bits(self) -> u32 {
        self.0.into()
    }

    /// Whether it has none.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether it has that one.
    pub const fn contains(self, resource: Resource) -> bool {
        self.0 & resource.bit() != 0
    }

    /// The same with that one, or without it.
    #[must_use]
    pub const fn with(self, resource: Resource, there: bool) -> Self {
        if there { Resources(self.0 | resource.bit()) } else { Resources(self.0 & !resource.bit()) }
    }

    /// Those it has, in the order in which they are shown.
    pub fn iter(self) -> impl Iterator<Item = Resource> {
        Resource::ALL.into_iter().filter(move |resource| self.contains(*resource))
    }
}

impl FromIterator<Resource> for Resources {
    fn from_iter<I: IntoIterator<Item = Resource>>(resources: I) -> Self {
        resources.into_iter().fold(Resources::NONE, |all, resource| all.with(resource, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_survives_the_wire_and_drops_what_only_newer_nodes_know() {
        let both: Resources = Resource::ALL.into_iter().collect();
        assert_eq!(Resources::from_bits(both.bits()), both);
        assert_eq!(Resources::from_bits(0b1100), Resources::NONE);
        assert_eq!(both.with(Resource::Memory, false).iter().collect::<Vec<_>>(), [Resource::Disk]);
        assert!(Resources::from_bits(1).contains(Resource::Memory));
    }
}

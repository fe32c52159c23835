//! What nodes tell each other of their flags, and whether they can be one cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::catalogue::WARREN_0_10;
use super::registry::{Properties, RequireLevel, Stability};

/// The error code for nodes whose flags are incompatible.
pub const INCOMPATIBLE_FLAGS: &str = "incompatible_feature_flags";
/// The error code for nodes whose versions are incompatible.
pub const INCOMPATIBLE_VERSION: &str = "incompatible_version";

/// What one node says of its flags.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// The node.
    pub node: String,
    /// Its product version.
    pub version: String,
    /// It has never belonged to a cluster.
    #[serde(default)]
    pub virgin: bool,
    /// The providers that it has: `rabbit`, and plugins.
    pub providers: BTreeSet<String>,
    /// All flags that it knows.
    pub flags: BTreeMap<String, Properties>,
    /// The flags that are enabled.
    pub enabled: BTreeSet<String>,
    /// The flags that a controller is enabling.
    #[serde(default)]
    pub changing: BTreeSet<String>,
    /// Known flags that this node cannot have: they promise a machine version that its binary does not support.
    #[serde(default)]
    pub unsupported: BTreeSet<String>,
    /// Deprecated features that its configuration and their phases deny.
    #[serde(default)]
    pub denied: BTreeSet<String>,
}

impl Inventory {
    /// Drops descriptions and links, which peers do not need.
    pub fn brief(mut self) -> Self {
        for flag in self.flags.values_mut() {
            flag.desc.clear();
            flag.doc_url.clear();
        }
        self
    }

    /// The inventory that the node would have after a reset: only required flags are enabled, and deprecated features
    /// follow its configuration.
    pub fn as_reset(mut self) -> Self {
        let required = |name: &String| self.flags.get(name).is_some_and(|f| f.stability == Stability::Required);
        self.enabled = self.flags.keys().filter(|name| required(name)).cloned().collect();
        self.enabled.extend(self.denied.iter().cloned());
        self.virgin = true;
        self
    }

    /// Whether the node could have the flag enabled.
    pub fn supports(&self, name: &str, provided_by: &str) -> bool {
        match self.flags.contains_key(name) {
            true => !self.unsupported.contains(name) || self.enabled.contains(name),
            false => !self.providers.contains(provided_by),
        }
    }

    /// Whether the node runs Warren 0.10.
    pub fn is_of_previous_release(&self) -> bool {
        major_and_minor(&self.version) == Some((0, 10))
    }

    /// Whether the node runs the previous release, and still uses formats and messages that are older than it.
    ///
    /// A node without data does not count. It has not even the hard-required flags, and adopts those of its cluster.
    fn has_unfinished_upgrade(&self) -> bool {
        self.is_of_previous_release() && self.enabled.contains("feature_flags_v2") && self.has_off(WARREN_0_10)
    }

    /// Whether the node knows the flag and has it off.
    pub fn has_off(&self, name: &str) -> bool {
        self.flags.contains_key(name) && !self.enabled.contains(name)
    }
}

/// Why nodes cannot be one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incompatible {
    /// Each flag that is enabled on one side, with the nodes on the other side that do not support it.
    Flags(Vec<(String, Vec<String>)>),
    /// Two product versions that do not go together.
    Version {
        /// A node and its version.
        one: (String, String),
        /// The other node and its version.
        other: (String, String),
    },
    /// The name of a node of the previous release that has not enabled that release's flag.
    UnfinishedUpgrade(String),
}

impl Incompatible {
    /// The error code.
    pub fn word(&self) -> &'static str {
        match self {
            Incompatible::Flags(_) | Incompatible::UnfinishedUpgrade(_) => INCOMPATIBLE_FLAGS,
            Incompatible::Version { .. } => INCOMPATIBLE_VERSION,
        }
    }

    /// The explanation for an operator.
    pub fn reason(&self) -> String {
        match self {
            Incompatible::Flags(flags) => {
                let describe = |(flag, nodes): &(String, Vec<String>)| {
                    format!("feature flag '{flag}' is enabled and not supported by {}", nodes.join(", "))
                };
                flags.iter().map(describe).collect::<Vec<_>>().join("; ")
            }
            Incompatible::Version { one: (a, va), other: (b, vb) } => {
                format!("{a} runs version {va} and {b} version {vb}; only adjacent minor versions are compatible")
            }
            Incompatible::UnfinishedUpgrade(node) => format!(
                "{node} has not enabled the feature flag {WARREN_0_10}, which this release requires; run `warren ctl \
                 enable_feature_flag {WARREN_0_10}` while all nodes run 0.10, and then upgrade"
            ),
        }
    }
}

impl fmt::Display for Incompatible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.word(), self.reason())
    }
}

impl std::error::Error for Incompatible {}

/// Checks that this node and the others can be one cluster. Their versions must be compatible, and a flag that is
/// enabled on one side must be supported by every node on the other side that has the flag's provider.
pub fn check_compatible(own: &Inventory, theirs: &[Inventory]) -> Result<(), Incompatible> {
    for other in theirs {
        check_versions((&own.node, &own.version), (&other.node, &other.version))?;
        if other.has_unfinished_upgrade() {
            return Err(Incompatible::UnfinishedUpgrade(other.node.clone()));
        }
    }

    let mut missing: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut one_way = |from: &Inventory, to: &Inventory| {
        for name in &from.enabled {
            let provider = from.flags.get(name).map_or("", |flag| flag.provided_by.as_str());
            if !to.supports(name, provider) {
                missing.entry(name.clone()).or_default().insert(to.node.clone());
            }
        }
    };
    for other in theirs {
        one_way(own, other);
        one_way(other, own);
    }

    if missing.is_empty() {
        return Ok(());
    }
    Err(Incompatible::Flags(missing.into_iter().map(|(flag, nodes)| (flag, nodes.into_iter().collect())).collect()))
}

/// The first two numbers of a product version.
pub(super) fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.').map(|part| part.parse::<u32>().ok());
    Some((parts.next()??, parts.next()??))
}

/// Whether two product versions go together: the same minor version, or neighbouring ones of the same major version.
/// Each argument is a pair: what the error calls that side, and the version that it runs.
pub fn check_versions(one: (&str, &str), other: (&str, &str)) -> Result<(), Incompatible> {
    let fit = match (major_and_minor(one.1), major_and_minor(other.1)) {
        (Some((major, minor)), Some((their_major, their_minor))) => {
            major == their_major && minor.abs_diff(their_minor) <= 1
        }
        _ => false,
    };
    if fit {
        return Ok(());
    }
    let pair = |(node, version): (&str, &str)| (node.to_owned(), version.to_owned());
    Err(Incompatible::Version { one: pair(one), other: pair(other) })
}

/// A flag's properties merged over all the given nodes, or `None` if none of them knows it.
pub fn merged(name: &str, inventories: &[Inventory]) -> Option<Properties> {
    let mut all: Option<Properties> = None;
    for flag in inventories.iter().filter_map(|inventory| inventory.flags.get(name)) {
        match &mut all {
            Some(properties) => properties.merge(flag),
            None => all = Some(flag.clone()),
        }
    }
    all
}

/// Whether a flag is hard-required on any node and provided by a plugin.
pub(super) fn is_hard_of_plugin(flag: &Properties) -> bool {
    flag.stability == Stability::Required && flag.require_level == RequireLevel::Hard && !flag.is_core()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A node of version 1.0.0 with flags of the core.
    pub fn node(name: &str, known: &[&str], enabled: &[&str]) -> Inventory {
        let flag = |name: &&str| ((*name).to_owned(), Properties::flag(name, Stability::Stable, ""));
        Inventory {
            node: name.to_owned(),
            version: "1.0.0".to_owned(),
            providers: ["rabbit".to_owned()].into(),
            flags: known.iter().map(flag).collect(),
            enabled: enabled.iter().map(|name| (*name).to_owned()).collect(),
            ..Inventory::default()
        }
    }

    #[test]
    fn flags_that_are_enabled_on_every_node_of_a_side_count_as_well() {
        let cluster = [node("a", &["x", "y"], &["x"]), node("b", &["x", "y"], &["x"])];
        assert_eq!(check_compatible(&node("c", &["x"], &[]), &cluster), Ok(()));
        let refused = check_compatible(&node("c", &["y"], &[]), &cluster);
        assert_eq!(refused, Err(Incompatible::Flags(vec![("x".into(), vec!["c".into()])])));
        let more = node("c", &["x", "z"], &["z"]);
        let refused = check_compatible(&more, &cluster);
        assert_eq!(refused, Err(Incompatible::Flags(vec![("z".into(), vec!["a".into(), "b".into()])])));
        assert_eq!(check_compatible(&more.as_reset(), &cluster), Ok(()));
    }

    #[test]
    fn a_flag_of_a_plugin_that_a_node_does_not_have_is_no_reason() {
        let mut with = node("a", &["x"], &["x"]);
        with.providers.insert("plugin".into());
        with.flags.get_mut("x").unwrap().provided_by = "plugin".into();
        let mut without = node("b", &[], &[]);
        assert_eq!(check_compatible(&without, std::slice::from_ref(&with)), Ok(()));
        without.providers.insert("plugin".into());
        assert!(check_compatible(&without, &[with]).is_err(), "an older plugin");
    }

    #[test]
    fn a_flag_whose_machine_version_a_node_lacks_is_not_supported_unless_it_is_on_there() {
        let on = node("a", &["x"], &["x"]);
        let mut old = node("b", &["x"], &[]);
        old.unsupported.insert("x".into());
        assert!(check_compatible(&old, std::slice::from_ref(&on)).is_err());
        old.enabled.insert("x".into());
        assert_eq!(check_compatible(&old, &[on]), Ok(()), "a node that was downgraded");
    }

    #[test]
    fn a_member_of_the_previous_release_needs_its_flag() {
        let known = ["feature_flags_v2", WARREN_0_10];
        let at = |version: &str, enabled: &[&str]| Inventory { version: version.into(), ..node("b", &known, enabled) };
        let check = |peer| check_compatible(&Inventory { node: "a".into(), ..at("0.11.0", &known[..1]) }, &[peer]);

        assert_eq!(check(at("0.10.0", &known[..1])), Err(Incompatible::UnfinishedUpgrade("b".into())));
        assert_eq!(check(at("0.10.0", &known)), Ok(()));
        assert_eq!(check(at("0.10.0", &[])), Ok(()), "a node without data");
        assert_eq!(check(at("0.11.0", &known[..1])), Ok(()), "a whole cluster that starts on older data");
    }

    #[test]
    fn only_neighbouring_minor_versions_go_together() {
        let fit = |a: &str, b: &str| check_versions(("a", a), ("b", b)).is_ok();
        assert!(fit("0.1.0", "0.1.7") && fit("0.1.0", "0.2.0") && fit("0.2.3", "0.1.0"));
        assert!(!fit("0.1.0", "0.3.0") && !fit("0.1.0", "1.1.0") && !fit("", "0.1.0") && !fit("0.1.0", "zero"));
    }
}

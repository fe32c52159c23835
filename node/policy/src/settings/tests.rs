use serde_json::Value;
use warren_metastore::projections::Policies;
use warren_metastore::records::{ApplyTo, Definition, Policy};

use super::*;

#[test]
fn each_name_has_one_row() {
    for setting in SETTINGS {
        if let Some(Argument { name, .. }) = setting.argument {
            assert!(std::ptr::eq(setting, Setting::of_argument(name).unwrap()), "{name}");
        }
        if let Some(Key { name, .. }) = setting.key {
            assert!(std::ptr::eq(setting, Setting::of_key(name).unwrap()), "{name}");
        }
    }
}

#[test]
fn a_setting_with_two_sources_has_a_rule_of_precedence() {
    for setting in SETTINGS.iter().filter(|setting| !setting.is_ignored) {
        let has_both = setting.argument.is_some() && setting.key.is_some();
        assert_eq!(setting.precedence.is_some(), has_both, "{:?} {:?}", setting.argument, setting.key);
    }
}

#[test]
fn the_metadata_store_applies_a_policy_to_the_types_that_the_rows_name() {
    for setting in SETTINGS {
        let Some(key) = setting.key else { continue };
        let definition = Definition::from_iter([(key.name.to_owned(), Value::Null)]);
        let policies =
            Policies::default().with_draft(Policy { apply_to: ApplyTo::All, definition, ..Policy::default() });

        for kind in [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream] {
            let applies = !key.is_selective || setting.targets.contains(&Target::of(kind));
            assert_eq!(policies.of_queue("q", kind).policy.is_some(), applies, "{} on {kind:?}", key.name);
        }
    }
}

#[test]
fn an_argument_can_change_if_a_policy_can_change_its_setting_in_a_running_queue() {
    let initial_placement = ["x-queue-leader-locator", "x-queue-master-locator", "x-initial-cluster-size"];
    for setting in SETTINGS {
        let Some(Argument { name, is_changeable, .. }) = setting.argument else { continue };
        assert_eq!(is_changeable, setting.key.is_some() && !initial_placement.contains(&name), "{name}");
    }
}

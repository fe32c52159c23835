//! The findings about definitions that do not do what they seem to: URIs, bindings and policies.

use warren_broker::policy::Kind;

use super::{Rules, quoted};
use crate::health::{MAX_NAMED, Problem};

impl Rules<'_> {
    pub(super) fn uris(&mut self) {
        let found: Vec<_> = self.health.undecryptable.iter().filter(|link| (self.is_visible)(&link.vhost)).collect();
        let Some(first) = found.first() else { return };

        let named = found.iter().take(MAX_NAMED);
        let named = named.map(|link| format!("{} '{}' in vhost '{}'", link.component, link.name, link.vhost));
        let more = (found.len() > MAX_NAMED).then(|| format!("and {} more", found.len() - MAX_NAMED));
        let reason = format!(
            "These cannot connect, because their URIs were stored under another cluster secret: {}.",
            named.chain(more).collect::<Vec<_>>().join(", ")
        );
        let remedy = "Restart with the old secret in WARREN_PREVIOUS_ERLANG_COOKIE, or set each again:";
        let command = format!(
            "warren ctl set_parameter -p {} {} {} DEFINITION",
            quoted(&first.vhost),
            quoted(&first.component),
            quoted(&first.name)
        );
        self.add(Problem::UndecryptableUri, &[], &[], reason, remedy, command);
    }

    pub(super) fn bindings(&mut self) {
        let found: Vec<_> =
            self.health.compound_bindings.iter().filter(|binding| (self.is_visible)(&binding.vhost)).collect();
        let Some(first) = found.first() else { return };

        let named = found.iter().take(MAX_NAMED).map(|binding| {
            format!("from '{}' to '{}' in vhost '{}'", binding.source, binding.destination, binding.vhost)
        });
        let more = (found.len() > MAX_NAMED).then(|| format!("and {} more", found.len() - MAX_NAMED));
        let reason = format!(
            "Bindings have a list or a table as a value, which matches only an equal header: {}.",
            named.chain(more).collect::<Vec<_>>().join(", ")
        );
        let remedy = "To match any of several values, bind each one. To match every value, use a void one. See them:";
        let command = format!("warren ctl list_bindings -p {}", quoted(&first.vhost));
        self.add(Problem::ListInBinding, &[], &[], reason, remedy, command);
    }

    pub(super) fn skipped_definitions(&mut self) {
        let skipped = &self.health.skipped_definitions;
        if skipped.is_empty() {
            return;
        }

        // The reasons name users and objects of any virtual host. No virtual host has an empty name, so only a reader
        // who sees all of them passes this test.
        let details = if (self.is_visible)("") {
            let named = skipped.iter().take(MAX_NAMED).map(|one| one.reason.trim_end_matches('.').to_owned());
            let more = (skipped.len() > MAX_NAMED).then(|| "and more, which the node's log names".to_owned());
            format!(": {}", named.chain(more).collect::<Vec<_>>().join("; "))
        } else {
            String::new()
        };
        let reason = format!("A boot has skipped objects of its definitions{details}.");
        let remedy =
            "Correct the file and restart a node, or import the file with --force. This shows what that would do:";
        let command = "warren ctl import_definitions FILE --dry-run".to_owned();
        self.add(Problem::SkippedDefinitions, &[], &[], reason, remedy, command);
    }

    pub(super) fn policies(&mut self) {
        let Rules { health, is_visible, .. } = *self;
        for policy in health.policies.iter().filter(|policy| is_visible(&policy.vhost)).take(MAX_NAMED) {
            let listing = if policy.kind == Kind::Operator { "list_operator_policies" } else { "list_policies" };
            let command = format!("warren ctl {listing} -p {}", quoted(&policy.vhost));
            let remedy = "Set it again without those keys, or with one policy for each type of queue. Look at it with:";
            self.add(Problem::IneffectivePolicy, &[], &[], format!("{}.", policy.describe()), remedy, command);
        }
    }
}

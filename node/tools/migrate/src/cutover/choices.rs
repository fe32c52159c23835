//! The options that say what a cutover moves, and how. Its commands follow each other over days, so the state keeps
//! these options. Options that override a check or select a step hold for one run only.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::plan::State;
use crate::api::text;
use crate::definitions::{Definitions, Key, Kind, Transform};
use crate::error::{Error, Result};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    pub transform: Transform,
    /// The source's virtual hosts that move. All of them move if this is empty.
    pub vhosts: BTreeSet<String>,
    pub is_two_way: bool,
    /// Whether the links return messages that the source cannot take unchanged.
    pub links_may_change_messages: bool,
}

impl Choices {
    /// Completes the options of a command line with those of earlier runs. Fails if they contradict what was done.
    pub fn resume(mut self, state: &State) -> Result<Self> {
        let earlier = state.choices.clone().unwrap_or_else(|| Choices::inferred(state));
        self.transform.inherit(&earlier.transform);
        self.is_two_way |= earlier.is_two_way;
        self.links_may_change_messages |= earlier.links_may_change_messages;
        if self.vhosts.is_empty() {
            self.vhosts.clone_from(&earlier.vhosts);
        }

        // Until the first step is done, the operator may correct an option that made it fail.
        if state.done == 0 {
            return Ok(self);
        }
        let is_renamed_anew = state.vhosts.iter().any(|(old, new)| self.transform.new_name(old) != new.as_str());
        let changes = [
            ("--vhost", self.vhosts != earlier.vhosts),
            ("--rename-vhost", state.choices.is_some() && is_renamed_anew),
            ("--mirrored-to", earlier.transform.mirrored_to.is_some_and(|to| self.transform.mirrored_to != Some(to))),
        ];
        match changes.into_iter().find(|(_, is_changed)| *is_changed) {
            Some((option, _)) => Err(Error::usage(
                option,
                "differs from what this cutover began with; leave it out, or begin another cutover with a copy of the \
                 plan under another name",
            )),
            None => Ok(self),
        }
    }

    /// A warning if `--mirrored-to` is new, and the queues have been created without it. A state of Warren 0.6 does not
    /// tell whether the option is new.
    pub fn late_option_warning(&self, state: &State) -> Option<&'static str> {
        let earlier = state.choices.as_ref().filter(|_| state.done > 0)?;
        (earlier.transform.mirrored_to.is_none() && self.transform.mirrored_to.is_some()).then_some(
            "Warning: --mirrored-to comes after the step definitions: a queue of the target keeps its type while it \
             has messages or consumers, and loses its mirrors without --keep-ha-keys",
        )
    }

    /// Infers the options from a state file of Warren 0.6 or earlier, which does not store them.
    fn inferred(state: &State) -> Self {
        let mut choices = Choices::default();
        if state.done > 0 {
            choices.transform.rename_vhost = state.vhosts.clone().into_iter().filter(|(old, new)| old != new).collect();
            choices.transform.skip_users =
                !state.agreed.is_empty() && state.agreed.iter().all(|(key, _)| key.kind != Kind::User);
        }
        choices
    }

    /// The names in the target of the selected virtual hosts.
    pub fn target_vhosts(&self) -> BTreeSet<String> {
        self.vhosts.iter().map(|vhost| self.transform.new_name(vhost).to_owned()).collect()
    }

    /// Keeps the objects of the selected virtual hosts, and the users who have permissions in them.
    pub fn select(&self, source: &mut Definitions) {
        if self.vhosts.is_empty() {
            return;
        }
        source.retain(|key, _| key.kind == Kind::User || vhost_of(key).is_some_and(|name| self.vhosts.contains(&name)));

        let permissions = source.keys().filter(|key| matches!(key.kind, Kind::Permission | Kind::TopicPermission));
        let users: BTreeSet<Key> = permissions.map(|key| Key::named(Kind::User, text(&key.fields(), "user"))).collect();
        source.retain(|key, _| key.kind != Kind::User || users.contains(key));
    }
}

/// The virtual host that an object is, or belongs to.
pub fn vhost_of(key: &Key) -> Option<String> {
    let field = if key.kind == Kind::Vhost { "name" } else { "vhost" };
    key.fields()[field].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn state_of_0_6() -> State {
        let agreed = json!([[Key::named(Kind::Vhost, "shop"), {"source": 1, "target": 1}]]);
        let vhosts = json!({"/": "/", "legacy": "shop"});
        let stored = json!({"done": 2, "begun": false, "vhosts": vhosts, "held_back": {}, "agreed": agreed});
        serde_json::from_value(stored).unwrap()
    }

    #[test]
    fn a_state_without_options_keeps_its_renaming_and_its_skipped_users() {
        let choices = Choices::default().resume(&state_of_0_6()).unwrap();
        assert_eq!(choices.transform.new_name("legacy"), "shop");
        assert!(choices.transform.skip_users);
    }

    #[test]
    fn a_renaming_can_change_only_before_the_first_step_is_done() {
        let mut state = state_of_0_6();
        state.choices = Some(Choices::default().resume(&state).unwrap());
        let mut given = Choices::default();
        given.transform.rename_vhost.push(("legacy".into(), "store".into()));
        assert!(matches!(given.clone().resume(&state), Err(Error::Usage { option: "--rename-vhost", .. })));

        state.done = 0;
        assert_eq!(given.resume(&state).unwrap().transform.new_name("legacy"), "store");
    }

    #[test]
    fn mirrored_to_causes_a_warning_only_if_the_queues_were_created_without_it() {
        let mut given = Choices::default();
        given.transform.mirrored_to = serde_json::from_value(json!("quorum")).unwrap();
        let warns = |done, choices| {
            let mut state = state_of_0_6();
            state.vhosts.clear();
            state.done = done;
            state.choices = choices;
            given.clone().resume(&state).unwrap().late_option_warning(&state).is_some()
        };
        assert!(warns(1, Some(Choices::default())));
        assert!(!warns(0, Some(Choices::default())));
        assert!(!warns(1, Some(given.clone())));
        assert!(!warns(1, None));
    }
}

//! Clears away the copies of queues that the source no longer has.
//!
//! A subscriber with a temporary queue takes another name when it moves. The copy of its old queue never gets the
//! consumer whose leaving would delete it, and keeps its bindings, so it would fill for ever.

use serde_json::Value;

use super::Cutover;
use crate::api::{Name, name_of, path};
use crate::definitions::{Key, Kind};
use crate::error::{Error, Result};
use crate::report::Report;
use crate::sync::{self, Follower};
use crate::transfer::{Nodes, depth, show};

/// What to do with a queue that was copied to the target, and that the source no longer has.
#[derive(Debug, PartialEq)]
enum Verdict {
    Empty,
    /// Its messages were routed to a subscriber that has left.
    Abandoned(u64),
    Keep(String),
}

/// Decides what to do with a copy. `is_counted` says that no target node has restarted since the copy was made, so its
/// statistics are complete.
fn verdict(copy: &Value, is_counted: bool) -> Verdict {
    let stats = &copy["message_stats"];
    let uses = [&copy["consumers"], &copy["declarations"], &stats["deliver_get"], &stats["get_empty"]];
    if uses.iter().any(|count| count.as_u64() > Some(0)) {
        return Verdict::Keep("clients or the drain have used it".to_owned());
    }

    // An auto-delete queue is deleted when its last consumer leaves, so one that exists without consumers has never had
    // any.
    let is_unclaimed = is_counted && copy["declarations"] == 0 && copy["auto_delete"] == true;
    match depth(copy) {
        Some(0) => Verdict::Empty,
        Some(messages) if is_unclaimed => Verdict::Abandoned(messages),
        Some(messages) => Verdict::Keep(format!("it has {messages} messages")),
        None => Verdict::Keep("it is unavailable".to_owned()),
    }
}

impl Cutover<'_, '_> {
    /// Reports each copy whose source queue is gone, and deletes it if it is unused and empty, or abandoned.
    pub(super) fn clear_copies(&mut self) -> Result<()> {
        let source = self.definitions(&mut Report::default())?;
        let transform = &self.choices.transform;
        let file = self.options.file("created");
        let follower = Follower::new(transform, self.options.on_conflict, Some(&file))?;
        let is_orphan = |key: &&Key| key.kind == Kind::Queue && transform.includes(key) && !source.contains_key(key);

        for key in follower.created().filter(is_orphan) {
            let name = name_of(&key.fields());
            let Some(copy) = self.target.api.find(&path(&["queues", &name.0, &name.1]))? else { continue };
            // Check for restarts after reading the queue's statistics, because a restart resets them.
            let is_counted = Nodes::read(&self.target.api)?.continue_from(&self.state.target_nodes);
            let (obstacle, had) = match verdict(&copy, is_counted) {
                Verdict::Empty => (sync::try_delete(self.node, key)?, "was empty".to_owned()),
                Verdict::Abandoned(count) => {
                    (self.delete_unused(&name)?, format!("had {count} messages for no client"))
                }
                Verdict::Keep(reason) => (Some(reason), String::new()),
            };

            let queue = show(&name);
            self.console.print(&match obstacle {
                None => format!("  deleted queue {queue}: the source no longer has it, and its copy {had}"),
                Some(reason) => format!(
                    "  kept queue {queue}, which the source no longer has: {reason}. Delete it unless a client will \
                     consume it, since its bindings keep filling it"
                ),
            });
        }
        Ok(())
    }

    /// Deletes a target queue unless it has consumers. Returns the reason if the target refuses.
    fn delete_unused(&self, (vhost, name): &Name) -> Result<Option<String>> {
        match self.target.api.delete(&format!("{}?if-unused=true", path(&["queues", vhost, name]))) {
            Ok(()) => Ok(None),
            Err(Error::Request { reason, .. }) => Ok(Some(reason)),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn messages_are_deleted_only_where_no_client_can_have_claimed_them() {
        let copy = json!({"auto_delete": true, "messages": 3, "consumers": 0, "declarations": 0});
        assert_eq!(verdict(&copy, true), Verdict::Abandoned(3));
        assert!(matches!(verdict(&copy, false), Verdict::Keep(_)));

        let changes = [
            ("auto_delete", json!(false)),
            ("consumers", json!(1)),
            ("declarations", json!(1)),
            ("declarations", Value::Null),
            ("message_stats", json!({"get_empty": 1})),
            ("state", json!("down")),
        ];
        for (field, value) in changes {
            let mut changed = copy.clone();
            changed[field] = value;
            assert!(matches!(verdict(&changed, true), Verdict::Keep(_)), "{changed}");
        }
    }
}

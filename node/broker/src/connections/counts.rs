//! Running counts of connections and channels, so that checking a limit takes the same time however many there are.

use std::collections::BTreeMap;

/// A count for each name. Names without any are not kept.
#[derive(Debug, Default)]
pub(crate) struct Tally(BTreeMap<String, u64>);

impl Tally {
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    fn add(&mut self, name: &str, change: i64) {
        let count = self.get(name).checked_add_signed(change);
        debug_assert!(count.is_some(), "more was closed than opened");
        match (count.unwrap_or(0), self.0.get_mut(name)) {
            (0, _) => _ = self.0.remove(name),
            (count, Some(known)) => *known = count,
            (count, None) => _ = self.0.insert(name.to_owned(), count),
        }
    }
}

/// What the limits of users, virtual hosts and the node are compared with.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub vhost_connections: Tally,
    pub user_connections: Tally,
    pub user_channels: Tally,
    /// The channels of all users.
    pub channels: usize,
}

impl Counts {
    pub fn add_connections(&mut self, user: &str, vhost: &str, change: i64) {
        self.user_connections.add(user, change);
        self.vhost_connections.add(vhost, change);
    }

    pub fn add_channels(&mut self, user: &str, change: i64) {
        self.user_channels.add(user, change);
        self.channels = self.channels.saturating_add_signed(change as isize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_counted_apart_and_forgotten_at_zero() {
        let mut counts = Counts::default();
        counts.add_connections("ada", "shop", 1);
        counts.add_connections("bob", "shop", 1);
        counts.add_channels("ada", 3);
        counts.add_channels("bob", 1);
        assert_eq!((counts.vhost_connections.get("shop"), counts.user_connections.get("ada")), (2, 1));
        assert_eq!((counts.user_channels.get("ada"), counts.channels), (3, 4));

        counts.add_channels("ada", -3);
        assert_eq!((counts.user_channels.0.len(), counts.channels), (1, 1));
    }
}

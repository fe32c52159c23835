//! Authentication attempts by address, user and protocol.
//!
//! Unauthenticated clients determine the table's keys, so the table has a fixed size and evicts the least recently seen
//! entry.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Protocol;

/// Memory of the table.
const MAX_BYTES: usize = 1 << 20;
/// Bytes of a user name that are kept.
const MAX_NAME: usize = 255;
/// Memory of an entry without its name. Nodes of a B-tree may be half empty.
const ENTRY_BYTES: usize = 2 * size_of::<(LoginSource, LoginCounts)>();

/// Who tried to log in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoginSource {
    /// The client's address.
    pub address: IpAddr,
    /// Empty if an attempt failed without a name, as with an invalid token.
    pub user: Box<str>,
    /// See [`Protocol::family`].
    pub protocol: &'static str,
}

impl LoginSource {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.user.len()
    }
}

/// The attempts of one source.
#[derive(Debug, Clone, Copy, Default)]
pub struct LoginCounts {
    /// Accepted attempts.
    pub succeeded: u64,
    /// Refused attempts.
    pub failed: u64,
    /// The number of its latest attempt, among those of all sources.
    latest: u64,
}

#[derive(Debug, Default)]
pub(super) struct LoginSources {
    entries: BTreeMap<LoginSource, LoginCounts>,
    bytes: usize,
    attempts: u64,
}

impl LoginSources {
    pub fn count(&mut self, protocol: Protocol, address: IpAddr, user: &str, succeeded: bool) {
        let user = user[..user.floor_char_boundary(MAX_NAME)].into();
        let source = LoginSource { address: address.to_canonical(), user, protocol: protocol.family() };
        let counts = self.entries.entry(source).or_insert_with_key(|source| {
            self.bytes += source.bytes();
            LoginCounts::default()
        });
        self.attempts += 1;
        counts.latest = self.attempts;
        counts.succeeded += u64::from(succeeded);
        counts.failed += u64::from(!succeeded);
        if self.bytes > MAX_BYTES {
            self.evict();
        }
    }

    /// Drops the oldest quarter at once, so that a flood of new sources rarely pays for the scan.
    fn evict(&mut self) {
        let mut ages: Vec<u64> = self.entries.values().map(|counts| counts.latest).collect();
        let cutoff = *ages.select_nth_unstable(self.entries.len() / 4).1;
        self.entries.retain(|_, counts| counts.latest > cutoff);
        self.bytes = self.entries.keys().map(LoginSource::bytes).sum();
    }

    pub fn list(&self) -> Vec<(LoginSource, LoginCounts)> {
        self.entries.iter().map(|(source, counts)| (source.clone(), *counts)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_names_stays_within_the_limit_and_spares_active_sources() {
        let mut sources = LoginSources::default();
        let address = IpAddr::from([192, 0, 2, 1]);
        for n in 0..10_000 {
            sources.count(Protocol::Http, address, &format!("{n}{}", "é".repeat(500)), false);
            if n % 1000 == 0 {
                sources.count(Protocol::Mqtt50, address, "sensor", true);
            }
        }
        let kept = sources.list();
        let bytes: usize = kept.iter().map(|(source, _)| source.bytes()).sum();
        assert!((MAX_BYTES / 2..=MAX_BYTES).contains(&bytes), "{bytes}");
        let (source, counts) = kept.last().unwrap();
        assert_eq!((&*source.user, source.protocol, counts.succeeded, counts.failed), ("sensor", "mqtt", 10, 0));
    }
}

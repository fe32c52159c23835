//! Keeps a client that fails in a loop from flooding the log.
//!
//! Only the warnings and errors of the code that serves clients are limited. What a period leaves out is counted in one
//! line at its end.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::Value;
use tracing::{Level, Metadata};

use super::line::Line;
use crate::config::log_style::LogStyle;

/// The time after which all counts start again.
pub const PERIOD: Duration = Duration::from_secs(60);
/// The lines of a period that differ only in the client's port and channel. It is far below the next limit, so that a
/// client in a loop does not hide the errors of others behind the same load balancer.
const MAX_EQUAL: u32 = 10;
/// The lines of a period from one [`Source`].
const MAX_SIMILAR: u32 = 100;
/// The sources that are told apart, at up to 3 KiB each. Further ones share a limit for each message.
const MAX_SOURCES: usize = 512;

/// The crates that serve clients.
const CLIENT_CRATES: [&str; 11] = [
    "warren_amqp091",
    "warren_amqp10",
    "warren_connection",
    "warren_http",
    "warren_mqtt",
    "warren_net",
    "warren_prometheus",
    "warren_stomp",
    "warren_stream",
    "warren_topology_api",
    "warren_web_amqp",
];

/// Whether an event is a warning or an error that clients can cause.
pub fn is_client_problem(event: &Metadata<'_>) -> bool {
    *event.level() <= Level::WARN && event.target().split("::").next().is_some_and(|name| CLIENT_CRATES.contains(&name))
}

/// What similar lines have in common. None of it is text that a client can choose freely.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    level: Level,
    message: String,
    host: Option<IpAddr>,
    vhost: Option<String>,
}

#[derive(Default)]
struct Counts {
    written: u32,
    /// The written lines by a hash of their fields.
    equal: HashMap<u64, u32>,
    suppressed: u64,
}

/// The counts of the current period.
#[derive(Default)]
pub struct Throttle(BTreeMap<Source, Counts>);

impl Throttle {
    /// Counts a line, and returns whether to write it.
    pub fn admit(&mut self, line: &Line<'_>) -> bool {
        let text = |wanted: &str| line.fields().iter().find(|(name, _)| name == wanted)?.1.as_str();
        let mut source = Source {
            level: line.level,
            message: line.message().to_owned(),
            host: text("peer").and_then(|peer| peer.parse::<SocketAddr>().ok()).map(|peer| peer.ip()),
            vhost: text("vhost").map(str::to_owned),
        };
        if self.0.len() >= MAX_SOURCES && !self.0.contains_key(&source) {
            source = Source { host: None, vhost: None, ..source };
        }

        let mut hasher = DefaultHasher::new();
        for (_, value) in line.fields().iter().filter(|(name, _)| name != "peer" && name != "channel") {
            value.hash(&mut hasher);
        }
        let hash = hasher.finish();

        let counts = self.0.entry(source).or_default();
        if counts.written == MAX_SIMILAR || counts.equal.get(&hash) == Some(&MAX_EQUAL) {
            counts.suppressed += 1;
            return false;
        }
        counts.written += 1;
        *counts.equal.entry(hash).or_default() += 1;
        true
    }

    /// Starts a new period, and returns the lines that count what the last one left out.
    pub fn end_period<'s>(&mut self, style: &'s LogStyle) -> Vec<Line<'s>> {
        let summary = |(source, counts): (Source, Counts)| {
            let mut fields = vec![("count", Value::from(counts.suppressed)), ("line", source.message.into())];
            fields.extend(source.host.map(|host| ("peer_host", host.to_string().into())));
            fields.extend(source.vhost.map(|vhost| ("vhost", vhost.into())));
            Line::from_parts(source.level, "suppressed similar lines", fields, style)
        };
        std::mem::take(&mut self.0).into_iter().filter(|(_, counts)| counts.suppressed > 0).map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(throttle: &mut Throttle, host: u32, port: u32, error: u32) -> bool {
        let peer = format!("{}:{port}", std::net::Ipv4Addr::from(host));
        let fields = vec![("peer", peer.into()), ("error", error.into())];
        throttle.admit(&Line::from_parts(Level::ERROR, "failed", fields, &LogStyle::default()))
    }

    #[test]
    fn a_client_in_a_loop_is_counted_and_hides_no_other_error() {
        let mut throttle = Throttle::default();
        assert_eq!((0..1000).filter(|port| admit(&mut throttle, 1, *port, 404)).count(), 10);
        assert!(admit(&mut throttle, 1, 0, 406) && admit(&mut throttle, 2, 0, 404));

        let summaries: Vec<String> = throttle.end_period(&LogStyle::default()).iter().map(Line::text).collect();
        assert_eq!(summaries, ["suppressed similar lines count=990 line=failed peer_host=0.0.0.1"]);
        assert!(admit(&mut throttle, 1, 0, 404));
    }

    #[test]
    fn changing_errors_and_hosts_are_bounded_too() {
        let mut throttle = Throttle::default();
        assert_eq!((0..1000).filter(|error| admit(&mut throttle, 1, 0, *error)).count(), 100);
        assert_eq!((2..2000).filter(|host| admit(&mut throttle, *host, 0, 404)).count(), MAX_SOURCES - 1 + 10);
    }
}

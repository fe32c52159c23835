//! What the options of single commands mean, for the help.

use super::REQUIRED;
use super::commands::Command;

/// The meaning of each option, unless a command has its own in [`Command::meanings`].
///
/// A text names a default only if the code that handles the command supplies it. Those in [`Command::defaults`] are
/// appended. `--force` is missing because no two commands agree on it.
const SHARED: &[(&str, &str)] = &[
    ("across-all-vhosts", "Checks the queues of all virtual hosts"),
    ("address-family", "Prints only `ipv4` or only `ipv6` addresses (default: both)"),
    ("all", "Applies to all plugins; no plugin may be named with it"),
    ("apply-to", "`all`, `queues`, `classic_queues`, `quorum_queues`, `streams`, `qos0_queues` or `exchanges`"),
    ("binding-keys", "Creates a partition for each of these comma-separated keys; not with `--partitions`"),
    ("by-source", "Counts by client address and user as well"),
    ("cipher", "`aes_128_cbc`, `aes_192_cbc` or `aes_256_cbc` (default: aes_128_cbc)"),
    ("default-queue-type", "Type of the queues that are declared without one: `classic`, `quorum` or `stream`"),
    ("description", "Text that describes the virtual host"),
    ("disc", "Has no effect: every node has its data on disk"),
    ("duration", "Ends after this many seconds (default: at `--timeout`, or never)"),
    ("enabled", "Lists only the plugins that were enabled by name"),
    ("errors-only", "Lists only the failures"),
    ("experimental", "Alias of `--opt-in`"),
    ("force", "Removes a replica even if its queue then has no working majority"),
    ("format", "Format of the definitions; the only one is `json`"),
    ("global", "Covers all virtual hosts instead of the one that `--vhost` names"),
    ("hash", "Hash that derives the key: `sha224`, `sha256`, `sha384` or `sha512` (default: sha256)"),
    ("hashing-algorithm", "`sha256`, `sha512`, `pbkdf2_sha256` or `md5` (default: pbkdf2_sha256)"),
    ("i-accept-data-loss", "Confirms the loss of the data that only other nodes hold (required)"),
    ("idempotent", "Succeeds if the node is unreachable or the pid file is unreadable"),
    ("if-empty", "Fails if the queue has messages, including unacknowledged ones"),
    ("if-unused", "Fails if the queue has consumers"),
    ("implicitly-enabled", "Lists only the enabled plugins, including those that others depend on"),
    ("initial-cluster-size", "Number of replicas of each partition (default: one on every node)"),
    ("iterations", "Number of rounds that derive the key (default: 1)"),
    ("json", "The key as a JSON Web Key; give this, `--pem` or `--pem-file`"),
    ("leader-locator", "Places the leaders: `client-local` or `balanced` (default: the node's setting)"),
    ("limit", "Closes at most this many connections; 0 means all"),
    ("local", "Lists only the queues whose leader is on this node"),
    ("max-age", "Age at which a segment is deleted: a number with Y, M, D, h, m or s (default: no limit)"),
    ("max-length-bytes", "Size that each partition retains, such as `20GB` (default: no limit)"),
    ("membership", "`promotable` (votes once it has caught up), `voter` or `non_voter` (default: promotable)"),
    ("minimal", "Prints only the names"),
    ("no-wait", "Does not wait for the process to exit, so the node may be on another machine"),
    ("number", "Number of lines"),
    ("object-type", "Whether the object is a `queue` or an `exchange`"),
    ("offline", "Uses only the files on this machine and does not contact the node"),
    ("online", "Fails unless the node is running"),
    ("only-down", "Lists only the links that have failed"),
    ("opt-in", "Allows an experimental flag to be enabled; not with `all`"),
    ("partitions", "Number of partitions; not with `--binding-keys` (default: 3)"),
    ("pattern", "Regular expression that selects events by name (default: all events)"),
    ("pem", "The key as PEM text"),
    ("pem-file", "A file on this machine that holds the key as PEM text"),
    ("per-connection-delay", "Milliseconds to pause after each connection (default: 0)"),
    ("pid", "Process id of the node, instead of a pid file"),
    ("pre-hashed-password", "Takes the password as a hash that `hash_password` printed"),
    ("preferred-leader-node", "The node that is to lead (default: the other replica that lacks the least)"),
    ("priority", "An integer; of the policies that match, the one with the highest applies"),
    ("queue-pattern", "Regular expression that selects queues or streams by name (default: all)"),
    ("ram", "Is refused: every node has its data on disk"),
    ("reference", "Name of the consumer group"),
    ("skip-if-unchanged", "Does nothing if the same definitions were last imported with this option or at boot"),
    ("stream", "Name of the stream"),
    ("stream-max-segment-size-bytes", "Size at which a new segment begins (default: 500000000)"),
    ("tags", "Comma-separated tags of the virtual host"),
    ("unit", "Unit of sizes in text output: `bytes`, `mb`, `gb`, `tb`, `mib`, `gib` or `tib` (default: gb)"),
    ("used", "Lists only the features that are in use"),
    ("user", "The user whose limits are listed (default: guest)"),
    ("verbose", "Adds each plugin's dependencies"),
    ("vhost-pattern", "Regular expression that selects virtual hosts by name (default: all)"),
    ("within", "Length of the period to look ahead, in `--unit`"),
];

/// One line on an option of a command, with its default if it has one.
pub fn describe(command: &Command, option: &str) -> Option<String> {
    let meaning = lookup(command.meanings, option).or_else(|| lookup(SHARED, option))?;
    Some(match lookup(command.defaults, option) {
        Some(default) => format!("{meaning} (default: {default})"),
        None if REQUIRED.contains(&option) => format!("{meaning} (required)"),
        None => meaning.to_owned(),
    })
}

fn lookup(table: &[(&str, &'static str)], option: &str) -> Option<&'static str> {
    table.iter().find(|(name, _)| *name == option).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Tool, commands};

    fn described(name: &str, option: &str) -> String {
        describe(commands::find(Tool::Ctl, name).unwrap(), option).unwrap()
    }

    #[test]
    fn every_option_of_every_command_has_a_description() {
        for command in commands::all() {
            for option in command.options {
                assert!(describe(command, option).is_some(), "{} --{option}", command.name);
            }
        }
    }

    #[test]
    fn every_description_belongs_to_an_option() {
        for (option, _) in SHARED {
            assert!(commands::all().any(|command| command.options.contains(option)), "--{option}");
        }
        for command in commands::all() {
            for (option, _) in command.meanings {
                assert!(command.options.contains(option), "{} --{option}", command.name);
            }
        }
    }

    #[test]
    fn a_command_can_give_an_option_another_meaning() {
        assert!(described("status", "unit").contains("`gib`"));
        assert!(described("check_certificate_expiration", "unit").contains("`days`"));
    }

    #[test]
    fn a_description_ends_with_the_default_or_says_that_the_option_is_required() {
        assert_eq!(described("log_tail", "number"), "Number of lines (default: 10)");
        assert_eq!(described("reset_offset", "stream"), "Name of the stream (required)");
    }
}

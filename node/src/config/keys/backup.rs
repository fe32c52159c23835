//! Keys for scheduled backups, and for the buckets that backups are kept in.

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use warren_backup::schedule::Settings;
use warren_backup::{Address, AddressingStyle};

use super::{Draft, Key, key, set};
use crate::config::value::{self, ValueError};
use crate::config::{Origin, Problem};

const MIN_INTERVAL: Duration = Duration::from_secs(60);

pub(super) const KEYS: &[Key] = &[
    key(
        "backup.destination",
        "",
        "`s3://BUCKET/PREFIX` or a directory that all nodes mount, \
         for [scheduled backups](../guides/scheduled-backups.md)",
    )
    .parsed(destination),
    key("backup.interval", "1d", "the time between backups, at least `1m`").parsed(interval),
    key("backup.offset", "0s", "shifts the intervals, which count from midnight UTC on 1 January 1970")
        .duration(|s| &mut s.backup.offset),
    key("backup.keep", "7", "clean backups that are kept")
        .parsed(|d, _, v| set(&mut d.settings.backup.keep, value::integer(v, 1..=1_000_000).map(|n| n as usize))),
    key("backup.rate", "", "megabytes per second that a run writes or reads, at most").parsed(|d, _, v| {
        set(&mut d.settings.backup.rate, value::integer(v, 1..=1_000_000).map(|n| NonZeroU32::new(n as u32)))
    }),
    key("backup.s3.endpoint", "", "the URL of a [store](message-tools.md#s3) other than AWS")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.endpoint, v)),
    key("backup.s3.region", "", "the bucket's region").parsed(|d, _, v| text(&mut d.settings.backup.s3.region, v)),
    key("backup.s3.addressing_style", "auto", "`virtual` names the bucket in the host name, and `path` in the path")
        .parsed(addressing_style),
    key("backup.s3.proxy", "", "a forward proxy, as `http://[USER:PASSWORD@]HOST:PORT`")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.proxy, v)),
    key("backup.s3.kms_key_id", "", "the KMS key with which the store encrypts backups")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.kms_key_id, v)),
    key("backup.s3.cacertfile", "", "the authorities to trust instead of the system's")
        .parsed(|d, _, v| file(&mut d.settings.backup.s3.cacertfile, v)),
    key("backup.s3.access_key_id", "", "an access key")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.access_key_id, v)),
    key("backup.s3.secret_access_key", "", "its secret")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.secret_access_key, v)),
    key("backup.s3.role_arn", "", "the role to assume if there is no access key")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.role_arn, v)),
    key("backup.s3.web_identity_token_file", "", "the token with which to assume it")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.web_identity_token_file, v)),
    key("backup.s3.sts_endpoint", "", "the URL of a token service other than that of AWS")
        .parsed(|d, _, v| text(&mut d.settings.backup.s3.sts_endpoint, v)),
    key("backup.s3.instance_role", "false", "asks EC2's metadata service for the instance's role")
        .boolean(|s| &mut s.backup.s3.instance_role),
];

fn destination(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    match Address::parse(Path::new(text)).map_err(ValueError::rejected)? {
        Address::Directory(path) if path.is_relative() => {
            Err(ValueError::Must { rule: "be an absolute path, or begin with s3://" })
        }
        address => set(&mut draft.settings.backup.destination, Ok(Some(address))),
    }
}

fn interval(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    match value::milliseconds(text)? {
        interval if interval < MIN_INTERVAL => {
            Err(ValueError::Must { rule: "be at least 1m, and a number without a unit counts milliseconds" })
        }
        interval => {
            let is_bare = text.ends_with(|c: char| c.is_ascii_digit());
            draft.caution = is_bare.then_some("has no unit, and so counts milliseconds: a day is `1d` or `86400s`");
            set(&mut draft.settings.backup.interval, Ok(interval))
        }
    }
}

fn addressing_style(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    let style = match text {
        "auto" => Ok(AddressingStyle::Auto),
        "path" => Ok(AddressingStyle::Path),
        "virtual" => Ok(AddressingStyle::Virtual),
        _ => Err(ValueError::Expected { form: "auto, path or virtual" }),
    };
    set(&mut draft.settings.backup.s3.addressing_style, style)
}

fn text(field: &mut Option<String>, text: &str) -> Result<(), ValueError> {
    if text.is_empty() {
        return Err(ValueError::Must { rule: "not be empty" });
    }
    set(field, Ok(Some(text.to_owned())))
}

fn file(field: &mut Option<String>, path: &str) -> Result<(), ValueError> {
    value::readable_file(path).and_then(|_| text(field, path))
}

/// Checks the keys against each other. The store is not asked, since its outage must not keep a node from starting.
pub fn check(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let problem = |text: String| Problem::new(Origin::File("configuration".into()), text);
    problems.extend(settings.s3.check().err().map(|error| problem(format!("backup.s3: {error}"))));

    // The keys of S3 serve the commands too, and so need no destination.
    let unscheduled = Settings { s3: settings.s3.clone(), ..Draft::new(String::new()).settings.backup };
    if settings.destination.is_none() && *settings != unscheduled {
        warnings.push(problem("no backups are scheduled, since backup.destination is not set".to_owned()));
    }
}

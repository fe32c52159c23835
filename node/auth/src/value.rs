//! Parses the values of the backends' configuration keys.

use std::collections::BTreeMap;
use std::time::Duration;

use url::{Host, Url};

use crate::SettingError;

/// Entries of a list, ordered by number and then by name.
pub type List<T> = BTreeMap<(u64, String), T>;

pub fn position(index: &str) -> (u64, String) {
    (index.parse().unwrap_or(u64::MAX), index.to_owned())
}

pub fn boolean(text: &str) -> Result<bool, SettingError> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" => Ok(true),
        "false" | "off" => Ok(false),
        _ => Err(SettingError::Expected("true or false")),
    }
}

pub fn milliseconds(text: &str) -> Result<Duration, SettingError> {
    let count: u32 = text.parse().map_err(|_| SettingError::Expected("a number of milliseconds"))?;
    Ok(Duration::from_millis(count.into()))
}

pub fn url(text: &str) -> Result<Url, SettingError> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or(SettingError::Expected("an http or https URL"))
}

/// A URL whose content nobody on the network can replace.
pub fn secure_url(text: &str) -> Result<Url, SettingError> {
    let is_local = |url: &Url| match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    let url = url(text).ok().filter(|url| url.scheme() == "https" || is_local(url));
    url.ok_or(SettingError::Expected("an https URL, or an http URL on loopback"))
}

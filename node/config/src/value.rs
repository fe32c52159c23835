//! The value types of the configuration: booleans, sizes, durations, addresses.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::num::IntErrorKind;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// What a longer time counts as: a century is as good as for ever, and can be added to a clock.
pub const LONGEST: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Why a key does not take a value. The caller names the key.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ValueError {
    #[error("`{text}` is not {expected}")]
    Malformed { text: String, expected: &'static str },
    #[error("`{text}` is neither {first} nor {second}")]
    Neither { text: String, first: &'static str, second: &'static str },
    #[error("`{text}` is outside {}..{}", range.start(), range.end())]
    OutOfRange { text: String, range: RangeInclusive<u64> },
    #[error("`{text}` is more than {most}")]
    TooLarge { text: String, most: f64 },
    #[error("`{text}` is more than {most} seconds")]
    TooLong { text: String, most: u16 },
    #[error("`{text}` is not one of {}", choices.join(", "))]
    UnknownWord { text: String, choices: Vec<String> },
    #[error("`{text}` is not a regular expression: {fault}")]
    InvalidPattern { text: String, fault: String },
    #[error("invalid regular expression: {fault}")]
    InvalidPasswordPattern { fault: String },
    #[error("cannot read `{path}`: {source}")]
    Unreadable { path: String, source: io::Error },
    #[error("expected {form}")]
    Expected { form: &'static str },
    /// The value has the right form and breaks a rule of its key.
    #[error("must {rule}")]
    Must { rule: &'static str },
    #[error("{reason}")]
    Unsupported { reason: &'static str },
    #[error("use {by}")]
    Replaced { by: &'static str },
    #[error("unknown key")]
    UnknownKey,
    #[error("unknown key; did you mean `{nearest}`?")]
    MisspeltKey { nearest: &'static str },
    /// The component that the key configures has refused the value.
    #[error("{cause}")]
    Rejected { cause: Box<dyn Error + Send + Sync> },
}

impl ValueError {
    /// `text` does not have the form that `expected` describes.
    pub fn malformed(text: &str, expected: &'static str) -> Self {
        ValueError::Malformed { text: text.to_owned(), expected }
    }

    /// Wraps the error of the component that a key configures.
    pub fn rejected(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        ValueError::Rejected { cause: cause.into() }
    }
}

/// `true`/`false`, or `on`/`off` for flags.
pub fn boolean(text: &str) -> Result<bool, ValueError> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" => Ok(true),
        "false" | "off" => Ok(false),
        _ => Err(ValueError::malformed(text, "a boolean (true, false)")),
    }
}

/// A non-negative integer in `range`.
pub fn integer(text: &str, range: RangeInclusive<u64>) -> Result<u64, ValueError> {
    let value: u64 = text.parse().map_err(|_| ValueError::malformed(text, "a non-negative integer"))?;
    if range.contains(&value) { Ok(value) } else { Err(ValueError::OutOfRange { text: text.to_owned(), range }) }
}

/// A number from 0 to `most`.
pub fn number(text: &str, most: f64) -> Result<f64, ValueError> {
    match text.parse::<f64>() {
        Ok(number) if (0.0..=most).contains(&number) => Ok(number),
        Ok(number) if number > most => Err(ValueError::TooLarge { text: text.to_owned(), most }),
        _ => Err(ValueError::malformed(text, "a non-negative number")),
    }
}

/// An integer, or `infinity` for none.
pub fn limit(text: &str) -> Result<Option<u64>, ValueError> {
    match text {
        "infinity" | "unlimited" => Ok(None),
        _ => text.parse().map(Some).map_err(|_| ValueError::malformed(text, "a non-negative integer or `infinity`")),
    }
}

/// A byte size: a plain integer, or one with a unit. `k kb m mb ...` are powers of 1000, `ki kib mi mib ...` of 1024,
/// in any case.
pub fn bytes(text: &str) -> Result<u64, ValueError> {
    let wrong = || ValueError::malformed(text, "a byte size (such as 4096, 10MB, 2GiB)");
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().map_err(|_| wrong())?;
    let unit: u64 = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" => 1_000,
        "m" | "mb" => 1_000_000,
        "g" | "gb" => 1_000_000_000,
        "t" | "tb" => 1_000_000_000_000,
        "p" | "pb" => 1_000_000_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        "pi" | "pib" => 1 << 50,
        _ => return Err(wrong()),
    };
    number.checked_mul(unit).ok_or_else(wrong)
}

/// A duration: an integer with a unit, `1h30m`-style sums of those, or a bare integer counted in `bare`; [`LONGEST`] at
/// most.
pub fn duration(text: &str, bare: Duration) -> Result<Duration, ValueError> {
    let wrong = || ValueError::malformed(text, "a duration (such as 500ms, 10s, 5m)");
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(wrong());
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let number = match rest[..digits].parse::<u64>() {
            Ok(number) => number,
            Err(error) if *error.kind() == IntErrorKind::PosOverflow => u64::MAX,
            Err(_) => return Err(wrong()),
        };
        rest = &rest[digits..];
        let letters = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
        let unit = match &rest[..letters] {
            "" => bare.as_millis() as u64,
            "ms" => 1,
            "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(wrong()),
        };
        rest = &rest[letters..];
        total = (total + Duration::from_millis(unit.saturating_mul(number))).min(LONGEST);
    }
    Ok(total)
}

/// Milliseconds when no unit is given.
pub fn milliseconds(text: &str) -> Result<Duration, ValueError> {
    duration(text, Duration::from_millis(1))
}

/// Parses a number of milliseconds, or `infinity`.
pub fn milliseconds_or_infinity(text: &str) -> Result<Duration, ValueError> {
    if text == "infinity" { Ok(LONGEST) } else { milliseconds(text) }
}

/// A TCP port.
pub fn port(text: &str) -> Result<u16, ValueError> {
    match text.parse() {
        Ok(0) | Err(_) => Err(ValueError::malformed(text, "a TCP port")),
        Ok(port) => Ok(port),
    }
}

/// An IP address; an IPv6 one may stand in brackets.
pub fn ip(text: &str) -> Result<IpAddr, ValueError> {
    text.trim_start_matches('[').trim_end_matches(']').parse().map_err(|_| ValueError::malformed(text, "an IP address"))
}

/// An IP address, or that of a host name. IPv4 is preferred, since more clients reach it.
pub fn host(text: &str) -> Result<IpAddr, ValueError> {
    ip(text).or_else(|_| {
        let resolved = std::net::ToSocketAddrs::to_socket_addrs(&(text, 0)).into_iter().flatten();
        let preferred = resolved.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6);
        preferred.ok_or_else(|| ValueError::malformed(text, "an IP address or a host name that resolves"))
    })
}

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Listen {
    /// A TCP port, on one address or (without one) on all.
    Tcp {
        /// The address, or all of them.
        ip: Option<IpAddr>,
        /// The port.
        port: u16,
    },
    /// A Unix socket.
    Unix(PathBuf),
}

impl std::fmt::Display for Listen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Listen::Tcp { ip: Some(IpAddr::V6(ip)), port } => write!(f, "[{ip}]:{port}"),
            Listen::Tcp { ip: Some(ip), port } => write!(f, "{ip}:{port}"),
            Listen::Tcp { ip: None, port } => write!(f, "[::]:{port}"),
            Listen::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// A listener: `5672`, `127.0.0.1:5672`, `[::1]:5672`, or the path of a Unix socket, also as `unix:PATH:0`.
pub fn listener(text: &str) -> Result<Listen, ValueError> {
    if let Some(path) = text.strip_prefix("local:").or_else(|| text.strip_prefix("unix:")) {
        return socket_path(path);
    }
    if text.starts_with('/') {
        return socket_path(text);
    }
    match text.rsplit_once(':') {
        None => Ok(Listen::Tcp { ip: None, port: port(text)? }),
        Some((address, number)) => {
            let port = port(number)?;
            Ok(Listen::Tcp { ip: Some(ip(address)?), port })
        }
    }
}

/// A path, with or without the port 0 that RabbitMQ requires. A relative one begins in the working directory.
fn socket_path(text: &str) -> Result<Listen, ValueError> {
    let path = match text.rsplit_once(':') {
        Some((path, "0")) => path,
        Some((_, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            return Err(ValueError::Must { rule: "have the port 0 after the path of a Unix socket" });
        }
        _ => text,
    };
    std::path::absolute(path).map(Listen::Unix).map_err(|_| ValueError::Must { rule: "name the path of a Unix socket" })
}

/// One word out of `choices`.
pub fn word<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, ValueError> {
    choices.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| {
        let choices = choices.iter().map(|(name, _)| (*name).to_owned()).collect();
        ValueError::UnknownWord { text: text.to_owned(), choices }
    })
}

/// A file that must be readable now, so that a wrong path is found at boot and not at the first handshake.
pub fn readable_file(text: &str) -> Result<PathBuf, ValueError> {
    match std::fs::File::open(text) {
        Ok(_) => Ok(text.into()),
        Err(source) => Err(ValueError::Unreadable { path: text.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_know_both_kinds_of_units() {
        assert_eq!(bytes("10").unwrap(), 10);
        assert_eq!(bytes("10kB").unwrap(), 10_000);
        assert_eq!(bytes("10KiB").unwrap(), 10_240);
        assert_eq!(bytes("2g").unwrap(), 2_000_000_000);
        assert_eq!(bytes("2GI").unwrap(), 2 << 30);
        for wrong in ["10XB", "", "-1", "MB", "99999999999PB", "1.5GB"] {
            assert!(bytes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn durations_know_units_and_bare_numbers() {
        assert_eq!(milliseconds("250").unwrap(), Duration::from_millis(250));
        assert_eq!(milliseconds("10s").unwrap(), Duration::from_secs(10));
        assert_eq!(milliseconds("1h30m").unwrap(), Duration::from_secs(5400));
        assert_eq!(duration("60", Duration::from_secs(1)).unwrap(), Duration::from_secs(60));
        for wrong in ["", "s", "10x", "-5s"] {
            assert!(milliseconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn long_durations_are_kept_and_endless_ones_cut() {
        assert_eq!(milliseconds("31622400000").unwrap(), Duration::from_secs(366 * 86_400));
        for endless in ["99999999999999999999999", "999999999999d", "18446744073709551615ms1d"] {
            assert_eq!(milliseconds(endless).unwrap(), LONGEST, "{endless}");
        }
        assert_eq!(milliseconds_or_infinity("infinity").unwrap(), LONGEST);
    }

    #[test]
    fn listeners_are_ports_addresses_or_socket_paths() {
        assert_eq!(listener("5672").unwrap(), Listen::Tcp { ip: None, port: 5672 });
        assert_eq!(listener("127.0.0.1:5673").unwrap().to_string(), "127.0.0.1:5673");
        assert_eq!(listener("[::1]:5672").unwrap().to_string(), "[::1]:5672");
        for socket in ["/run/w.sock", "local:/run/w.sock", "unix:/run/w.sock:0"] {
            assert_eq!(listener(socket).unwrap(), Listen::Unix("/run/w.sock".into()), "{socket}");
        }
        for wrong in ["0", "70000", "host:5672", "1.2.3.4:", "", "unix:", "unix::0", "unix:/run/w.sock:5672"] {
            assert!(listener(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn numbers_are_not_negative_and_have_an_end() {
        assert_eq!(number("0.6", 1.0).unwrap(), 0.6);
        assert_eq!(number("0", 1.0).unwrap(), 0.0);
        assert_eq!(number("1e-9", 1.0).unwrap(), 1e-9);
        for wrong in ["1.1", "-0.1", "NaN", "inf", "", "x"] {
            assert!(number(wrong, 1.0).is_err(), "{wrong}");
        }
        assert!(number("inf", f64::MAX).is_err());
    }

    #[test]
    fn errors_quote_the_value_and_say_what_is_expected() {
        assert_eq!(limit("many").unwrap_err().to_string(), "`many` is not a non-negative integer or `infinity`");
        assert_eq!(integer("9", 1..=5).unwrap_err().to_string(), "`9` is outside 1..5");
        assert_eq!(number("1.5", 1.0).unwrap_err().to_string(), "`1.5` is more than 1");
        assert_eq!(word("c", &[("a", ()), ("b", ())]).unwrap_err().to_string(), "`c` is not one of a, b");
    }

    #[test]
    fn limits_may_be_infinite() {
        assert_eq!(limit("infinity").unwrap(), None);
        assert_eq!(limit("7").unwrap(), Some(7));
        assert!(limit("many").is_err());
    }
}

//! Topic names and filters (section 4.7), and the routing keys that stand for them.
//!
//! A routing key separates its words with dots, so `a/1.5` and `a/1/5` both have the key `a.1.5`. A topic's *exact key*
//! tells them apart: it has a slash for each dot within a level, as in `a.1/5`. Without such dots the two keys are equal.
//!
//! A *pattern* is a filter in either notation. It differs from a binding key in keeping `+`, because `*` is an ordinary
//! character in MQTT.

/// The prefix of a shared subscription (section 4.8.2).
pub const SHARE: &str = "$share/";
/// Before the topic of an administrator's retained publish, it makes Warren store the message without routing it.
pub const RETAIN_ONLY: &str = "$warren/retain/";

/// Whether a client may publish to it.
#[inline]
pub fn is_name(topic: &str) -> bool {
    !topic.is_empty() && memchr::memchr2(b'+', b'#', topic.as_bytes()).is_none()
}

/// Whether a client may subscribe to it.
pub fn is_filter(filter: &str) -> bool {
    let valid = |(from_end, level): (usize, &str)| {
        level == "+" || (level == "#" && from_end == 0) || !level.contains(['+', '#'])
    };
    !filter.is_empty() && filter.rsplit('/').enumerate().all(valid)
}

/// The number of separators in its routing key.
pub fn depth(topic: &str) -> usize {
    topic.bytes().filter(|byte| matches!(byte, b'/' | b'.')).count()
}

/// Whether a pattern matches a key of the same notation. A leading wildcard does not match a leading `$`.
pub fn matches(pattern: &str, key: &[u8]) -> bool {
    !is_hidden(pattern, key) && matches_levels(pattern, key, |level| level == b"+")
}

/// Whether a pattern of routing keys stands for any filter that matches an exact key.
pub fn may_match(pattern: &str, exact_key: &[u8]) -> bool {
    !is_hidden(pattern, exact_key) && matches_words(pattern, exact_key, |word| word == b"+")
}

/// Whether a topic exchange routes an exact key by the binding of a pattern of routing keys. True whenever
/// [`may_match`] is.
pub fn routes_exact(pattern: &str, exact_key: &[u8]) -> bool {
    matches_words(pattern, exact_key, |word| word == b"+" || word == b"*")
}

fn is_hidden(pattern: &str, key: &[u8]) -> bool {
    key.starts_with(b"$") && pattern.starts_with(['+', '#'])
}

/// Each level of the key takes one wildcard of the pattern, or all its words literally.
fn matches_words(pattern: &str, exact_key: &[u8], is_wildcard: impl Fn(&[u8]) -> bool) -> bool {
    let mut words = pattern.as_bytes().split(|byte| *byte == b'.').peekable();
    for level in exact_key.split(|byte| *byte == b'.') {
        if words.next_if_eq(&&b"#"[..]).is_some() {
            return true;
        }
        let is_covered = words.next_if(|word| is_wildcard(word)).is_some()
            || level.split(|byte| *byte == b'/').all(|part| words.next() == Some(part));
        if !is_covered {
            return false;
        }
    }
    words.next().is_none_or(|word| word == b"#")
}

/// Whether a topic exchange routes the key by the pattern's binding. True whenever [`matches()`] is.
pub fn routes(pattern: &str, key: &[u8]) -> bool {
    matches_levels(pattern, key, |level| level == b"+" || level == b"*")
}

fn matches_levels(pattern: &str, key: &[u8], is_wildcard: impl Fn(&[u8]) -> bool) -> bool {
    let mut levels = key.split(|byte| *byte == b'.');
    for wanted in pattern.as_bytes().split(|byte| *byte == b'.') {
        if wanted == b"#" {
            return true;
        }
        if !levels.next().is_some_and(|level| level == wanted || is_wildcard(wanted)) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Translates between topics and routing keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Translation {
    /// Slashes become dots.
    #[default]
    Plain,
    /// The dot of a Sparkplug namespace such as `spBv1.0` survives as `___`.
    Sparkplug,
}

impl Translation {
    /// The key of a topic, or the pattern of a filter.
    pub fn key(self, topic: &str) -> String {
        match self.namespace(topic, ".", '/') {
            Some((major, rest)) => format!("{major}___{}", rest.replace('/', ".")),
            None => topic.replace('/', "."),
        }
    }

    /// The exact key of a topic, or the exact pattern of a filter.
    pub fn exact_key(self, topic: &str) -> String {
        match self.namespace(topic, ".", '/') {
            Some((major, rest)) => format!("{major}___{}", swap_separators(rest)),
            None => swap_separators(topic),
        }
    }

    /// The topic of an exact key.
    pub fn exact_topic(self, key: &str) -> String {
        match self.namespace(key, "___", '.') {
            Some((major, rest)) => format!("{major}.{}", swap_separators(rest)),
            None => swap_separators(key),
        }
    }

    /// The topic of a routing key. Characters that a topic must not contain are percent-encoded.
    pub fn topic(self, key: &str) -> String {
        let topic = match self.namespace(key, "___", '.') {
            Some((major, rest)) => format!("{major}.{}", rest.replace('.', "/")),
            None => key.replace('.', "/"),
        };
        match memchr::memchr3(b'+', b'#', 0, topic.as_bytes()) {
            Some(_) => topic.replace('+', "%2B").replace('#', "%23").replace('\0', "%00"),
            None => topic,
        }
    }

    /// Splits `text` at the `dot` of its Sparkplug version.
    fn namespace<'a>(self, text: &'a str, dot: &str, separator: char) -> Option<(&'a str, &'a str)> {
        if self == Translation::Plain {
            return None;
        }
        let (before, after) = text.split_once(dot)?;
        let major = before.strip_prefix("spAv").or_else(|| before.strip_prefix("spBv"))?;
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        (is_number(major) && is_number(after.split_once(separator)?.0)).then_some((before, after))
    }
}

fn swap_separators(text: &str) -> String {
    let swap = |character| match character {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    text.chars().map(swap).collect()
}

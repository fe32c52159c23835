//! Reads an attribute's values from a search result.
//!
//! Active Directory returns at most 1,500 values at once, under a name such as `member;range=0-1499`. The client asks
//! for the rest with `member;range=1500-*`, and the name of the last range ends in `*`.

use std::collections::HashMap;

/// Which values of an attribute the server has yet to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    Nothing,
    /// Those from this position on.
    From(usize),
    /// The reply does not continue the earlier ones.
    Unknown,
}

/// The values of `attribute`, whose case does not matter. `first` is the position that was asked for, if any.
pub fn take_values(
    attributes: HashMap<String, Vec<String>>,
    attribute: &str,
    first: Option<usize>,
) -> (Vec<String>, Rest) {
    let attribute = attribute.to_ascii_lowercase();
    let mut whole = Vec::new();
    for (name, values) in attributes {
        let name = name.to_ascii_lowercase();
        match name.split_once(";range=") {
            Some((name, range)) if name == attribute => return (values, rest_after(range, first.unwrap_or(0))),
            // Keep looking: a server may send the plain name without values beside a range.
            None if name == attribute => whole = values,
            _ => {}
        }
    }
    (whole, if first.is_some() { Rest::Unknown } else { Rest::Nothing })
}

fn rest_after(range: &str, first: usize) -> Rest {
    match range.split_once('-').filter(|(start, _)| start.parse() == Ok(first)) {
        Some((_, "*")) => Rest::Nothing,
        Some((_, last)) => {
            let next = last.parse::<usize>().ok().and_then(|last| last.checked_add(1));
            next.filter(|next| *next > first).map_or(Rest::Unknown, Rest::From)
        }
        None => Rest::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_complete_only_after_the_last_range() {
        for (name, first, count, rest) in [
            ("memberOf", None, 1, Rest::Nothing),
            ("other", None, 0, Rest::Nothing),
            ("memberOf;range=0-1499", None, 1, Rest::From(1500)),
            ("memberOf;Range=1500-2999", Some(1500), 1, Rest::From(3000)),
            ("memberOf;range=3000-*", Some(3000), 1, Rest::Nothing),
            ("memberOf;range=0-1499", Some(1500), 1, Rest::Unknown),
            ("memberOf;range=1500-7", Some(1500), 1, Rest::Unknown),
            ("other", Some(1500), 0, Rest::Unknown),
        ] {
            let attributes = HashMap::from([(name.to_owned(), vec!["cn=a".to_owned()])]);
            let (values, found) = take_values(attributes, "MEMBEROF", first);
            assert_eq!((values.len(), found), (count, rest), "{name}");
        }
    }
}

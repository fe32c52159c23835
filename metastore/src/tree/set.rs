//! Sets as payloads: their elements in ascending order, each once, as a repeated protobuf field.
//!
//! One element is added, removed or found changed without decoding the others, so that a set of thousands stays cheap
//! to edit.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use prost::Message;

/// The protobuf key of an element: field 1, length-delimited.
const ELEMENT_KEY: u8 = 0x0a;

#[derive(Clone, PartialEq, Message)]
struct StoredSet {
    #[prost(bytes = "vec", repeated, tag = "1")]
    elements: Vec<Vec<u8>>,
}

/// The elements of an encoded set.
pub(crate) fn elements(set: &[u8]) -> Result<Vec<Vec<u8>>, prost::DecodeError> {
    StoredSet::decode(set).map(|set| set.elements)
}

/// Splits the first element off a set. `None` at its end, and where it is not encoded as this module would.
fn split_first(set: &[u8]) -> Option<(&[u8], &[u8])> {
    match set {
        [ELEMENT_KEY, len @ ..0x80, rest @ ..] => rest.split_at_checked(usize::from(*len)),
        [ELEMENT_KEY, delimited @ ..] => {
            let mut rest = delimited;
            let len = prost::decode_length_delimiter(&mut rest).ok()?;
            rest.split_at_checked(len).filter(|_| delimited.len() - rest.len() == prost::length_delimiter_len(len))
        }
        _ => None,
    }
}

/// The bytes that an element takes, or the empty range where it belongs. `None` unless the set is canonical.
fn locate(set: &[u8], wanted: &[u8]) -> Option<Range<usize>> {
    let mut rest = set;
    let mut previous = None;
    let mut found = None;
    while !rest.is_empty() {
        let (element, after) = split_first(rest).filter(|(element, _)| previous < Some(*element))?;
        if found.is_none() && element >= wanted {
            found = Some(set.len() - rest.len()..set.len() - if element == wanted { after.len() } else { rest.len() });
        }
        (rest, previous) = (after, Some(element));
    }
    Some(found.unwrap_or(set.len()..set.len()))
}

/// Whether the set has this element.
pub(crate) fn contains(set: &[u8], element: &[u8]) -> Result<bool, prost::DecodeError> {
    match locate(set, element) {
        Some(place) => Ok(!place.is_empty()),
        None => Ok(elements(set)?.iter().any(|other| other == element)),
    }
}

/// The canonical set in which `element` is `present` or not. `None` if it is so already.
pub(crate) fn edit(set: &[u8], element: &[u8], present: bool) -> Result<Option<Arc<[u8]>>, prost::DecodeError> {
    let Some(place) = locate(set, element) else {
        // The payload is not a canonical set, since a plain put may store any encoding. Sort and encode it, and try
        // again.
        let sorted: BTreeSet<_> = elements(set)?.into_iter().collect();
        return edit(&StoredSet { elements: sorted.into_iter().collect() }.encode_to_vec(), element, present);
    };
    if place.is_empty() != present {
        return Ok(None);
    }
    let added = StoredSet { elements: present.then(|| element.to_vec()).into_iter().collect() }.encode_to_vec();
    Ok(Some([&set[..place.start], &added, &set[place.end..]].concat().into()))
}

/// The bytes of most of the elements with which both sets begin. Comparing blocks is much quicker than comparing
/// elements.
fn common_start(old: &[u8], new: &[u8]) -> usize {
    const BLOCK: usize = 256;
    let blocks = old.as_chunks::<BLOCK>().0.iter().zip(new.as_chunks::<BLOCK>().0);
    let equal = BLOCK * blocks.take_while(|(a, b)| a == b).count();
    let mut rest = &old[..equal];
    while let Some((_, after)) = split_first(rest) {
        rest = after;
    }
    equal - rest.len()
}

/// The elements that only the `old` set has, and those that only the `new` one has. Both sets must be canonical.
pub(crate) fn difference<'a>(mut old: &'a [u8], mut new: &'a [u8]) -> [Vec<Arc<[u8]>>; 2] {
    let mut removed = Vec::new();
    let mut added = Vec::new();
    let common = common_start(old, new);
    (old, new) = (&old[common..], &new[common..]);
    loop {
        let order = match (split_first(old), split_first(new)) {
            (None, None) => break,
            (Some((before, old_rest)), Some((after, new_rest))) if before == after => {
                (old, new) = (old_rest, new_rest);
                continue;
            }
            (Some((before, _)), Some((after, _))) => before.cmp(after),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        let (set, only) = if order == Ordering::Less { (&mut old, &mut removed) } else { (&mut new, &mut added) };
        if let Some((element, rest)) = split_first(set) {
            only.push(element.into());
            *set = rest;
        }
        if old == new {
            break;
        }
    }
    [removed, added]
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn encoded(elements: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
        StoredSet { elements: elements.into_iter().collect() }.encode_to_vec()
    }

    fn element() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![vec(0..3u8, 0..3), (126..130usize).prop_map(|len| vec![1; len])]
    }

    proptest! {
        #[test]
        fn an_edit_of_any_encoding_gives_the_canonical_set(stored in vec(element(), 0..8), one in element(), present: bool) {
            let mut model: BTreeSet<_> = stored.iter().cloned().collect();
            prop_assert_eq!(contains(&encoded(stored.clone()), &one).unwrap(), model.contains(&one));
            let changed = if present { model.insert(one.clone()) } else { model.remove(&one) };
            let edited = edit(&encoded(stored), &one, present).unwrap();
            prop_assert_eq!(edited, changed.then(|| encoded(model).into()));
        }

        #[test]
        fn one_change_is_found_anywhere_in_a_long_set(all in btree_set(vec(any::<u8>(), 0..200), 1..40), at: prop::sample::Index) {
            let one = all.iter().nth(at.index(all.len())).unwrap().clone();
            let others = encoded(all.iter().filter(|element| **element != one).cloned());
            prop_assert_eq!(difference(&others, &encoded(all)), [vec![], vec![Arc::from(one)]]);
        }

        #[test]
        fn the_difference_is_that_of_the_sets(old in btree_set(element(), 0..8), new in btree_set(element(), 0..8)) {
            let expected = [(&old, &new), (&new, &old)].map(|(a, b)| a.difference(b).map(|e| Arc::from(&e[..])).collect::<Vec<_>>());
            prop_assert_eq!(difference(&encoded(old), &encoded(new)), expected);
        }
    }
}

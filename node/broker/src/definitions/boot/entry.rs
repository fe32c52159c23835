//! An object in its place among a node's files, where a later entry for the same object may override it.

use std::collections::BTreeSet;

use super::object::Object;
use super::record::Fingerprints;

/// One entry of a file.
pub(super) struct Entry {
    pub object: Object,
    /// For each of the object's [fingerprints](Object::fingerprints), whether a later entry overrides that part.
    overridden: [bool; 4],
}

impl Entry {
    /// The entries of files that are imported in this order.
    pub fn all(files: Vec<Vec<Object>>) -> Vec<Vec<Entry>> {
        let entry = |object| Entry { object, overridden: [false; 4] };
        let mut files: Vec<Vec<Entry>> = files.into_iter().map(|file| file.into_iter().map(entry).collect()).collect();

        let mut set_later = BTreeSet::new();
        for Entry { object, overridden } in files.iter_mut().flatten().rev() {
            let Some(identity) = object.identity() else { continue };
            for (part, is_set) in parts_set_by(object).into_iter().enumerate() {
                overridden[part] = set_later.contains(&(identity, part));
                set_later.extend(is_set.then_some((identity, part)));
            }
        }
        files
    }

    /// What a boot records for the entry. The fingerprint of an overridden part is inverted, since the cluster does not
    /// have that part. So the part counts as changed once it wins.
    pub fn recorded(&self) -> impl Iterator<Item = u64> + use<> {
        self.object
            .fingerprints()
            .zip(self.overridden)
            .map(|(one, is_overridden)| if is_overridden { !one } else { one })
    }

    /// For each of the object's fingerprints, whether an earlier boot has seen that part. An entry has not changed
    /// merely because a new one overrides it.
    pub fn known_parts(&self, known: &Fingerprints) -> Vec<bool> {
        let is_known =
            |(one, is_overridden): (u64, bool)| known.contains(&one) || is_overridden && known.contains(&!one);
        self.object.fingerprints().zip(self.overridden).map(is_known).collect()
    }
}

/// In the order of [`Object::fingerprints`]. An import keeps the password and the limits that a user's entry leaves out.
fn parts_set_by(object: &Object) -> [bool; 4] {
    match object {
        Object::User(of) => [true, of.password.is_some() || of.password_hash.is_some(), true, !of.limits.is_null()],
        _ => [true, false, false, false],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definitions::Document;

    const BASE: &str = r#"{"users": [{"name": "app", "password": "secret", "tags": []}]}"#;
    const INCIDENT: &str = r#"{"users": [{"name": "app", "tags": ["administrator"]}]}"#;

    fn entries(files: &[&str]) -> Vec<Entry> {
        let objects = files.iter().map(|text| Object::all(Document::parse(text.as_bytes()).unwrap())).collect();
        Entry::all(objects).into_iter().flatten().collect()
    }

    /// Which of the first entry, its password and its tags are known at a boot with `after`.
    fn known_after(before: &[&str], after: &[&str]) -> Vec<bool> {
        let known = entries(before).iter().flat_map(Entry::recorded).collect();
        entries(after)[0].known_parts(&known)[..3].to_vec()
    }

    #[test]
    fn an_overridden_entry_is_not_applied_again() {
        assert_eq!(known_after(&[BASE], &[BASE, INCIDENT]), [true; 3]);
        assert_eq!(known_after(&[BASE, INCIDENT], &[BASE, INCIDENT]), [true; 3]);
    }

    #[test]
    fn only_the_parts_that_begin_to_win_count_as_changed() {
        assert_eq!(known_after(&[BASE, INCIDENT], &[BASE]), [false, true, false]);
    }
}

//! `LIKE` patterns that take little more memory than their text. Bindings use this form, because every node holds all
//! bindings in memory.

use super::FilterError;

/// A pattern, split at each `%`.
#[derive(Debug, Clone)]
pub struct Wildcards(Vec<Segment>);

/// Literals, with any one character between each two.
#[derive(Debug, Clone)]
struct Segment(Box<[Box<str>]>);

impl Wildcards {
    pub fn parse(pattern: &str, escape: Option<char>) -> Result<Self, FilterError> {
        let mut segments = Vec::new();
        let mut literals = Vec::new();
        let mut literal = String::new();
        let mut chars = pattern.chars();
        while let Some(c) = chars.next() {
            match c {
                _ if Some(c) == escape => {
                    literal.push(chars.next().ok_or(FilterError("a pattern ends with its escape"))?)
                }
                '_' | '%' => {
                    literals.push(std::mem::take(&mut literal).into_boxed_str());
                    if c == '%' {
                        segments.push(Segment(std::mem::take(&mut literals).into()));
                    }
                }
                _ => literal.push(c),
            }
        }
        literals.push(literal.into_boxed_str());
        segments.push(Segment(literals.into()));
        Ok(Wildcards(segments))
    }

    /// The `_` between two `%`. Matching takes up to this many steps for each character of the text, and one more.
    pub fn floating_wildcards(&self) -> usize {
        let [_, floating @ .., _] = &self.0[..] else { return 0 };
        floating.iter().map(|segment| segment.0.len() - 1).sum()
    }

    pub fn matches(&self, text: &str) -> bool {
        let [first, floating @ .., last] = &self.0[..] else {
            return self.0.first().and_then(|only| only.strip_start(text)) == Some("");
        };
        // Take the earliest match of each segment. That leaves the most text for the later segments, so no backtracking
        // is needed.
        let middle = first.strip_start(text).and_then(|rest| last.strip_end(rest));
        middle.and_then(|middle| floating.iter().try_fold(middle, |rest, segment| segment.skip_past(rest))).is_some()
    }
}

impl Segment {
    fn strip_start<'t>(&self, text: &'t str) -> Option<&'t str> {
        let (first, others) = self.0.split_first()?;
        others.iter().try_fold(text.strip_prefix(&**first)?, |rest, literal| {
            rest.strip_prefix(|_: char| true)?.strip_prefix(&**literal)
        })
    }

    fn strip_end<'t>(&self, text: &'t str) -> Option<&'t str> {
        let (last, others) = self.0.split_last()?;
        others.iter().try_rfold(text.strip_suffix(&**last)?, |rest, literal| {
            rest.strip_suffix(|_: char| true)?.strip_suffix(&**literal)
        })
    }

    fn skip_past<'t>(&self, text: &'t str) -> Option<&'t str> {
        match &self.0[..] {
            [literal] => text.split_once(&**literal).map(|(_, rest)| rest),
            _ => text.char_indices().find_map(|(at, _)| self.strip_start(&text[at..])),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::like::Pattern;
    use super::Wildcards;

    proptest! {
        #[test]
        fn wildcards_match_what_the_regular_expression_matches(
            pattern in "[aü%_!]{0,6}",
            texts in prop::collection::vec("[aü%]{0,5}", 50),
        ) {
            let wildcards = Wildcards::parse(&pattern, Some('!'));
            let regex = Pattern::like(&pattern, Some('!'));
            for text in texts {
                let expected = regex.as_ref().map(|regex| regex.matches(text.as_bytes()));
                prop_assert_eq!(wildcards.as_ref().map(|wildcards| wildcards.matches(&text)), expected);
            }
        }
    }
}

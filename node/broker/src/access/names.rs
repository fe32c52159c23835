//! The names to which a rule applies, including those of queues and exchanges that are declared later.

use warren_metastore::projections::ResourcePattern;

/// The names that a policy's pattern matches.
pub struct Names {
    pub(super) expression: String,
    pattern: ResourcePattern,
    pub(super) bound: Bound,
}

/// A set that has all names which a pattern can match, and perhaps more. Permissions are checked for this set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Bound {
    Name(String),
    Prefix(String),
}

impl Names {
    /// Every name.
    pub fn all() -> Self {
        Names::matching(".*")
    }

    /// The names that a policy with this pattern applies to. Unlike in a permission, the empty pattern matches all.
    pub fn matching(expression: &str) -> Self {
        let pattern =
            if expression.is_empty() { ResourcePattern::Everything } else { ResourcePattern::new(expression) };
        Names { expression: expression.to_owned(), pattern, bound: bound_of(expression) }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.pattern.matches(name)
    }

    /// Whether one of the names may begin with `start`.
    pub(super) fn may_begin_with(&self, start: &str) -> bool {
        match &self.bound {
            Bound::Name(name) => name.starts_with(start),
            Bound::Prefix(prefix) => prefix.starts_with(start) || start.starts_with(prefix.as_str()),
        }
    }
}

/// Reads the literal text after a leading `^`. The pattern's author is the one who is being checked, so any syntax that
/// is not understood here makes the set larger.
fn bound_of(expression: &str) -> Bound {
    let Some(mut rest) = expression.strip_prefix('^').filter(|rest| !may_have_unanchored_branch(rest)) else {
        return Bound::Prefix(String::new());
    };

    let mut literal = String::new();
    loop {
        let mut characters = rest.chars();
        match (characters.next(), characters.clone().next()) {
            (Some('\\'), Some(escaped)) if escaped.is_ascii_punctuation() => literal.extend(characters.next()),
            (Some(plain), _) if !r"\^$.|?*+()[]{}".contains(plain) => literal.push(plain),
            _ => break,
        }
        rest = characters.as_str();
    }

    if rest == "$" {
        return Bound::Name(literal);
    }
    // A quantifier can make the last character optional, also from behind a comment or an empty quotation.
    if rest.starts_with(['?', '*', '+', '{', '\\']) || rest.starts_with("(?") {
        literal.pop();
    }
    Bound::Prefix(literal)
}

/// Whether a `|` may stand outside all groups, where it starts a branch without the pattern's prefix.
fn may_have_unanchored_branch(pattern: &str) -> bool {
    // Classes, quotations, comments and control escapes can all hold a parenthesis that opens no group.
    if ["[", r"\Q", "(?", r"\c"].iter().any(|syntax| pattern.contains(syntax)) {
        return pattern.contains('|');
    }

    let mut depth = 0_usize;
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            '|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_bounded_by_its_literal_start() {
        assert_eq!(bound_of(r"^team\.jobs$"), Bound::Name("team.jobs".into()));
        for (expression, prefix) in [
            (r"^team\.", "team."),
            (r"^team\..*$", "team."),
            (r"^team\.(a|b)$", "team."),
            ("^team-[0-9]+", "team-"),
            ("^teams?", "team"),
            ("", ""),
            ("team", ""),
            ("^team|payroll", ""),
            ("^(team|payroll)", ""),
        ] {
            assert_eq!(bound_of(expression), Bound::Prefix(prefix.into()), "{expression}");
        }
    }

    #[test]
    fn no_pattern_matches_a_name_outside_its_bound() {
        let pieces = ["a", r"\.", "|", "(", ")", r"\(", "[(]", "*", "+", "?", "{0}", "$", "(?#(c)", r"\Q\E", r"\Q(\E"];
        let tails = pieces.iter().flat_map(|a| pieces.iter().flat_map(move |b| pieces.map(|c| format!("{a}{b}{c}"))));
        for expression in tails.map(|tail| format!("^t{tail}")) {
            let names = Names::matching(&expression);
            for name in ["", "a", "t", "ta", "t.", "t(", "x"].into_iter().filter(|name| names.contains(name)) {
                let is_within = match &names.bound {
                    Bound::Name(only) => name == only,
                    Bound::Prefix(prefix) => name.starts_with(prefix.as_str()),
                };
                assert!(is_within, "{expression} matches {name:?}, but is bounded by {:?}", names.bound);
            }
        }
    }
}

//! What one login remembers of its permission checks.
//!
//! A device uses a few names again and again, so it needs its compiled expression only once for each. A client that uses
//! many names holds on to the expression instead. It would otherwise compile it for every message whenever the node's
//! cache is too small.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;
use warren_metastore::projections::ResourcePattern;

use super::Permission;

/// The expressions for which a login remembers anything.
const MAX_RULES: usize = 32;
/// The names that are remembered for one expression, and their bytes.
const MAX_NAMES: usize = 16;
const MAX_NAME_BYTES: usize = 2048;

/// The rules that a login has been checked against, oldest first.
#[derive(Default)]
pub(super) struct Verdicts(Mutex<Vec<Rule>>);

struct Rule {
    /// The permission's record. A change makes a new one, which cannot get this address while the old one is held.
    record: Arc<dyn Any + Send + Sync>,
    permission: Permission,
    known: Known,
}

enum Known {
    Names(Vec<(Box<str>, bool)>),
    Pattern(Arc<ResourcePattern>),
}

impl Verdicts {
    /// Whether `name` matches the expression that `record` has for `permission`, which `compile` supplies if needed.
    pub fn matches<R: Any + Send + Sync>(
        &self,
        record: &Arc<R>,
        permission: Permission,
        name: &str,
        compile: impl FnOnce() -> Arc<ResourcePattern>,
    ) -> bool {
        let mut rules = self.0.lock();
        let is_same = |rule: &Rule| {
            rule.permission == permission && std::ptr::addr_eq(Arc::as_ptr(&rule.record), Arc::as_ptr(record))
        };
        let at = rules.iter().position(is_same).unwrap_or_else(|| {
            if rules.len() == MAX_RULES {
                rules.remove(0);
            }
            rules.push(Rule { record: Arc::<R>::clone(record), permission, known: Known::Names(Vec::new()) });
            rules.len() - 1
        });
        rules[at].known.matches(name, compile)
    }
}

impl Known {
    fn matches(&mut self, name: &str, compile: impl FnOnce() -> Arc<ResourcePattern>) -> bool {
        let names = match self {
            Known::Names(names) => names,
            Known::Pattern(pattern) => return pattern.matches(name),
        };
        if let Some((_, verdict)) = names.iter().find(|(known, _)| **known == *name) {
            return *verdict;
        }

        let pattern = compile();
        let verdict = pattern.matches(name);
        let bytes: usize = names.iter().map(|(known, _)| known.len()).sum();
        if names.len() < MAX_NAMES && bytes + name.len() <= MAX_NAME_BYTES {
            names.push((name.into(), verdict));
        } else {
            *self = Known::Pattern(pattern);
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_names_hold_no_pattern_and_many_names_take_few_compilations() {
        for (names, compilations, holders) in [(3, 3, 1), (500, MAX_NAMES + 1, 2)] {
            let verdicts = Verdicts::default();
            let record = Arc::new(0);
            let pattern = Arc::new(ResourcePattern::new("[02468]$"));
            let mut compiled = 0;
            for number in (0..names).cycle().take(1000) {
                let compile = || {
                    compiled += 1;
                    Arc::clone(&pattern)
                };
                assert_eq!(verdicts.matches(&record, Permission::Write, &number.to_string(), compile), number % 2 == 0);
            }
            assert_eq!((compiled, Arc::strong_count(&pattern)), (compilations, holders));
        }
    }

    #[test]
    fn a_verdict_holds_only_for_its_record_and_permission() {
        let verdicts = Verdicts::default();
        let record = Arc::new(0);
        assert!(verdicts.matches(&record, Permission::Write, "q", || ResourcePattern::Everything.into()));
        assert!(!verdicts.matches(&record, Permission::Read, "q", || ResourcePattern::Nothing.into()));

        drop(record);
        assert!(!verdicts.matches(&Arc::new(0), Permission::Write, "q", || ResourcePattern::Nothing.into()));
    }
}

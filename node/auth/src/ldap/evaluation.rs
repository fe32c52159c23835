//! Answers a query from the directory. A failed request fails the whole query, so `not` never turns it into a right.

use std::collections::{HashSet, VecDeque};
use std::pin::Pin;

use ldap3::Scope;
use warren_metastore::projections::ResourcePattern;

use super::connection::{Entry, Filter, MAX_RESULT_BYTES, Search};
use super::error::{LdapError, code};
use super::pool::Lease;
use super::query::{Case, Operand, Query};
use super::template::{Syntax, Template, Variables};

/// `None` is unknown: an entry is missing, an attribute is hidden, or no case of a `for` applies. That denies, negated
/// or not.
type Answer = Result<Option<bool>, LdapError>;

pub struct Evaluation<'a> {
    pub lease: Lease<'a>,
    pub variables: &'a Variables,
    pub user_dn: &'a str,
    pub group_base: &'a str,
}

impl Evaluation<'_> {
    pub async fn holds(&mut self, query: &Query) -> Result<bool, LdapError> {
        Ok(self.answer(query, false).await? == Some(true))
    }

    /// Only in a negated query does a "no" differ from an unknown answer, so only there is a further search spent on
    /// telling them apart. The parser of terms bounds the recursion.
    fn answer<'s>(
        &'s mut self,
        query: &'s Query,
        is_negated: bool,
    ) -> Pin<Box<dyn Future<Output = Answer> + Send + 's>> {
        Box::pin(async move {
            match query {
                Query::Constant(value) => Ok(Some(*value)),
                Query::Exists(entry) => self.exists(entry, Filter::Any).await,
                Query::InGroup { group, attribute } => self.is_member(group, attribute, is_negated).await,
                Query::InGroupNested { group, attribute, scope } => self.reaches(group, attribute, *scope).await,
                Query::For(cases) => self.select(cases, is_negated).await,
                Query::Not(inner) => Ok(self.answer(inner, !is_negated).await?.map(|holds| !holds)),
                Query::And(queries) => self.until(false, queries, is_negated).await,
                Query::Or(queries) => self.until(true, queries, is_negated).await,
                Query::Equals(left, right) => {
                    let left = self.values(left, Syntax::Text, is_negated).await?;
                    let right = self.values(right, Syntax::Text, is_negated).await?;
                    Ok(left.zip(right).map(|(left, right)| equals(&left, &right)))
                }
                Query::Match { text, pattern } => {
                    let texts = self.values(text, Syntax::Text, is_negated).await?;
                    let patterns = self.values(pattern, Syntax::Regex, is_negated).await?;
                    texts.zip(patterns).map(|(texts, patterns)| any_matches(&texts, &patterns)).transpose()
                }
            }
        })
    }

    /// Stops at the first `decisive` answer. Without one, an unknown answer might have been it.
    async fn until(&mut self, decisive: bool, queries: &[Query], is_negated: bool) -> Answer {
        let mut result = Some(!decisive);
        for query in queries {
            match self.answer(query, is_negated).await? {
                Some(answer) if answer == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    async fn select(&mut self, cases: &[Case], is_negated: bool) -> Answer {
        for case in cases {
            let Some(value) = self.variables.get(&case.variable) else { break };
            if value == case.value {
                return self.answer(&case.query, is_negated).await;
            }
        }
        Ok(None)
    }

    async fn exists(&mut self, entry: &Template, filter: Filter<'_>) -> Answer {
        let base = &entry.fill(self.variables, Syntax::Dn);
        let found = self.search(Search { base, scope: Scope::Base, filter, attribute: None }).await?;
        Ok(found.map(|entries| !entries.is_empty()))
    }

    async fn is_member(&mut self, group: &Template, attribute: &str, is_negated: bool) -> Answer {
        let user = self.user_dn;
        let answer = self.exists(group, Filter::Equal(attribute, user)).await?;
        if answer != Some(false) || !is_negated {
            return Ok(answer);
        }
        let is_outsider = self.exists(group, Filter::NotEqual(attribute, user)).await? == Some(true);
        if !is_outsider {
            report_hidden(&group.fill(self.variables, Syntax::Dn), attribute);
        }
        Ok(is_outsider.then_some(false))
    }

    /// Walks up from the user, breadth first. Each group is searched once, so cycles end.
    async fn reaches(&mut self, group: &Template, attribute: &str, scope: Scope) -> Answer {
        let base = self.group_base;
        let target = comparable(&group.fill(self.variables, Syntax::Dn));
        let mut members = VecDeque::from([self.user_dn.to_owned()]);
        let mut seen = HashSet::new();
        let mut bytes = 0;
        while let Some(member) = members.pop_front() {
            let search = Search { base, scope, filter: Filter::Equal(attribute, &member), attribute: None };
            let Some(parents) = self.search(search).await? else { return Ok(None) };
            for parent in parents {
                let name = comparable(&parent.dn);
                if name == target {
                    return Ok(Some(true));
                }
                if seen.insert(name) {
                    bytes += parent.dn.len();
                    members.push_back(parent.dn);
                }
            }
            if bytes > MAX_RESULT_BYTES {
                return Err(LdapError::TooLarge { base: base.to_owned() });
            }
        }

        // Answer "not a member" only if the group exists, its members are visible, and the searches above covered it.
        // Otherwise the answer is unknown. Compare the group's name as the server spells it, which may differ from the
        // query.
        let filter = Filter::NotEqual(attribute, self.user_dn);
        let base_of_group = &group.fill(self.variables, Syntax::Dn);
        let found = self.search(Search { base: base_of_group, scope: Scope::Base, filter, attribute: None }).await?;
        let Some(name) = found.into_iter().flatten().next().map(|entry| comparable(&entry.dn)) else { return Ok(None) };
        Ok((!seen.contains(&name) && is_within(&name, &comparable(base), scope)).then_some(false))
    }

    async fn values(
        &mut self,
        operand: &Operand,
        syntax: Syntax,
        is_negated: bool,
    ) -> Result<Option<Vec<String>>, LdapError> {
        match operand {
            Operand::String(text) => Ok(Some(vec![text.fill(self.variables, syntax)])),
            Operand::Attribute { entry, name } => {
                let base = &entry.fill(self.variables, Syntax::Dn);
                // RabbitMQ takes the first entry at or below the DN that has the attribute.
                let search = Search { base, scope: Scope::Subtree, filter: Filter::Any, attribute: Some(name) };
                let Some(entries) = self.search(search).await? else { return Ok(None) };
                let values = entries.into_iter().map(|entry| entry.values).find(|values| !values.is_empty());
                if values.is_none() && is_negated && self.exists(entry, Filter::Absent(name)).await? != Some(true) {
                    report_hidden(base, name);
                    return Ok(None);
                }
                Ok(Some(values.unwrap_or_default()))
            }
        }
    }

    /// `None` if the server shows no entry at the base.
    async fn search(&mut self, search: Search<'_>) -> Result<Option<Vec<Entry>>, LdapError> {
        match self.lease.search(search).await {
            Err(LdapError::Search {
                code: code::NO_SUCH_OBJECT | code::INVALID_DN_SYNTAX | code::INSUFFICIENT_ACCESS | code::REFERRAL,
                ..
            }) => Ok(None),
            result => result.map(Some),
        }
    }
}

fn report_hidden(dn: &str, attribute: &str) {
    tracing::warn!(
        ?dn,
        attribute,
        "LDAP attribute is hidden, so `not` denies; set auth_ldap.other_bind to an account that may read it"
    );
}

/// A DN in lower case and with one form of escapes: OpenLDAP writes `\2C` where Active Directory writes `\,`.
fn comparable(dn: &str) -> String {
    let mut result = String::new();
    let mut escaped = false;
    for character in dn.chars() {
        if escaped && !character.is_ascii_hexdigit() {
            result.push_str(&format!("{:02x}", u32::from(character)));
        } else {
            result.extend(character.to_lowercase());
        }
        escaped = !escaped && character == '\\';
    }
    result
}

/// Whether a search below `base` covers an entry. Both names are [`comparable`], so each comma is a separator.
fn is_within(entry: &str, base: &str, scope: Scope) -> bool {
    let [entry, base] = [entry, base].map(|dn| dn.split_terminator(',').map(str::trim).collect::<Vec<_>>());
    entry.ends_with(&base) && (scope != Scope::OneLevel || entry.len() == base.len() + 1)
}

fn equals(left: &[String], right: &[String]) -> bool {
    match (left, right) {
        ([one], others) | (others, [one]) => others.contains(one),
        _ => !left.is_empty() && left == right,
    }
}

/// As in RabbitMQ, only one side may have several values.
fn any_matches(texts: &[String], patterns: &[String]) -> Result<bool, LdapError> {
    if texts.len() > 1 && patterns.len() > 1 {
        return Ok(false);
    }
    for pattern in patterns {
        let compiled = ResourcePattern::new(pattern);
        let unusable = || LdapError::Pattern { pattern: pattern.clone() };
        for text in texts {
            // Return an error if the pattern cannot be evaluated. `ResourcePattern::matches` would report a mismatch,
            // which a `not` query would turn into access.
            let matches = match &compiled {
                ResourcePattern::Nothing if pattern.is_empty() => true,
                ResourcePattern::Nothing => return Err(unusable()),
                ResourcePattern::Backtracking(regex) => regex.is_match(text.as_str()).map_err(|_| unusable())?,
                ResourcePattern::Everything | ResourcePattern::Linear(_) => compiled.matches(text),
            };
            if matches {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_names_compare_across_case_and_forms_of_escapes() {
        assert_eq!(comparable(r"CN=A\, B\\,O=x"), comparable(r"cn=a\2C b\5c,o=X"));
        assert_ne!(comparable(r"cn=a\,o=x"), comparable("cn=a,o=x"));
    }

    #[test]
    fn an_invalid_pattern_is_an_error_and_not_a_mismatch() {
        assert!(any_matches(&["a".to_owned()], &["(".to_owned()]).is_err());
    }

    #[test]
    fn a_name_in_a_pattern_matches_itself_whatever_its_characters() {
        let name: String = (' '..='~').chain(['é']).collect();
        let pattern = Template::new("^${username}$").fill(&Variables::of_user(&name), Syntax::Regex);
        assert_eq!(any_matches(&[name], &[pattern]), Ok(true));
    }

    #[test]
    fn a_search_covers_the_groups_within_its_base_and_scope() {
        assert!(is_within("cn=a,ou=b,o=x", "ou=b, o=x", Scope::OneLevel));
        assert!(is_within("cn=a,ou=b,o=x", "o=x", Scope::Subtree));
        assert!(!is_within("cn=a,ou=b,o=x", "o=x", Scope::OneLevel));
        assert!(!is_within("cn=a,ou=b,o=x", "ou=c,o=x", Scope::Subtree));
    }
}

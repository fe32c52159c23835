//! Finds the user's name and scopes in a token's claims.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_net::Applied;

use super::scope::Syntax;
use crate::SettingError;
use crate::value::{List, position};

/// The standard claim, and the place in Keycloak's requesting party tokens.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "authorization.permissions.scopes"];
/// RabbitMQ's name for the user of a token that names none.
const UNNAMED_USER: &str = "unknown";

/// The settings of one resource server.
#[derive(Clone, Debug, Default)]
pub struct ClaimRules {
    pub id: String,
    pub syntax: Option<Syntax>,
    prefix: Option<String>,
    scope_claims: Option<String>,
    user_claims: List<String>,
    /// An alias and the scopes that it stands for, by the index in their keys.
    aliases: BTreeMap<String, (String, String)>,
}

impl ClaimRules {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        let text = if matches!(text, "''" | "\"\"") { String::new() } else { text.to_owned() };
        match *key {
            ["scope_prefix"] => self.prefix = Some(text),
            ["scope_pattern_syntax"] => {
                self.syntax = Some(match text.as_str() {
                    "wildcard" => Syntax::Wildcard,
                    "regex" | "regexpr" => Syntax::Regex,
                    _ => return Err(SettingError::Expected("wildcard or regex")),
                });
            }
            ["additional_scopes_key"] => self.scope_claims = Some(text),
            ["preferred_username_claims", index] => *self.user_claims.entry(position(index)).or_default() = text,
            ["scope_aliases", alias] => *self.aliases.entry(alias.into()).or_default() = (alias.into(), text),
            ["scope_aliases", index, "alias"] => self.aliases.entry(index.into()).or_default().0 = text,
            ["scope_aliases", index, "scope"] => self.aliases.entry(index.into()).or_default().1 = text,
            ["resource_server_type"] => return Ok(Applied::NoEffect("authorization_details grant nothing")),
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    /// Takes what is not set from `root`.
    pub fn inherit(&self, root: &ClaimRules) -> Result<ClaimRules, SettingError> {
        let aliases = if self.aliases.is_empty() { &root.aliases } else { &self.aliases };
        if let Some((index, _)) = aliases.iter().find(|(_, (alias, scopes))| alias.is_empty() || scopes.is_empty()) {
            return Err(SettingError::Missing(format!("both alias and scope of auth_oauth2's scope_aliases.{index}")));
        }
        Ok(ClaimRules {
            id: self.id.clone(),
            syntax: self.syntax.or(root.syntax),
            prefix: self.prefix.clone().or_else(|| root.prefix.clone()),
            scope_claims: self.scope_claims.clone().or_else(|| root.scope_claims.clone()),
            user_claims: if self.user_claims.is_empty() { root.user_claims.clone() } else { self.user_claims.clone() },
            aliases: aliases.clone(),
        })
    }

    pub fn user<'c>(&self, claims: &'c Value) -> &'c str {
        let mut names = self.user_claims.values().map(String::as_str).chain(["sub", "client_id"]);
        names.find_map(|name| claims[name].as_str().filter(|user| !user.is_empty())).unwrap_or(UNNAMED_USER)
    }

    /// The scopes that are meant for this server, without their prefix.
    pub fn scopes(&self, claims: &Value) -> BTreeSet<String> {
        let prefix = self.prefix.clone().unwrap_or_else(|| format!("{}.", self.id));
        let paths = self.scope_claims.as_deref().unwrap_or_default().split_whitespace().chain(SCOPE_CLAIMS);
        let mut scopes = BTreeSet::new();
        for value in paths.flat_map(|path| select(claims, path)) {
            let given = words(value);
            let aliased = self.aliases.values().filter(|(alias, _)| given.contains(&alias.as_str()));
            let all = aliased.flat_map(|(_, scopes)| scopes.split_whitespace()).chain(given.iter().copied());
            scopes.extend(all.filter_map(|scope| scope.strip_prefix(&prefix)).map(str::to_owned));
            // If the claim maps resource servers to scopes, take this server's scopes, which need no prefix.
            scopes.extend(words(&value[&self.id]).into_iter().map(str::to_owned));
        }
        scopes
    }
}

/// The values at a dotted path, which may lead through lists. A claim's own name may contain dots, as URLs do.
fn select<'c>(value: &'c Value, path: &str) -> Vec<&'c Value> {
    match (value, value.get(path), path.split_once('.')) {
        (Value::Array(items), ..) => items.iter().flat_map(|item| select(item, path)).collect(),
        (_, Some(found), _) => vec![found],
        (_, None, Some((first, rest))) => select(&value[first], rest),
        (_, None, None) => Vec::new(),
    }
}

/// The items of a list, or of a string that separates them by spaces.
pub fn words(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => text.split_whitespace().collect(),
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scopes_come_from_all_configured_places_and_need_the_prefix() {
        let mut rules = ClaimRules { id: "mq".to_owned(), ..ClaimRules::default() };
        rules.set(&["additional_scopes_key"], "realm.roles https://example.com/roles by_server").unwrap();
        rules.set(&["scope_aliases", "admin"], "mq.c mq.d").unwrap();
        let claims = json!({
            "scope": "mq.a other.x x",
            "authorization": {"permissions": [{"scopes": ["mq.b"]}]},
            "realm": {"roles": ["admin", "group mq.x"]},
            "https://example.com/roles": ["mq.e"],
            "by_server": {"mq": ["f"], "other": ["x"]},
            "unlisted": "mq.x",
        });
        assert_eq!(Vec::from_iter(rules.scopes(&claims)), ["a", "b", "c", "d", "e", "f"]);
    }
}

//! Text with `${name}` variables. Clients choose most values, so each is escaped for the place where it lands.

use std::borrow::Cow;

/// The values that a template can name.
#[derive(Debug, Clone, Default)]
pub struct Variables(Vec<(&'static str, String)>);

impl Variables {
    /// `username`, and the two halves of `DOMAIN\user`.
    pub fn of_user(name: &str) -> Self {
        let halves = name.split_once('\\').filter(|(domain, user)| !domain.is_empty() && !user.is_empty());
        let (domain, user) = halves.unzip();
        Variables::default().with("username", name).with("ad_domain", domain).with("ad_user", user)
    }

    pub fn with<'v>(mut self, name: &'static str, value: impl Into<Option<&'v str>>) -> Self {
        self.0.extend(value.into().map(|value| (name, value.to_owned())));
        self
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str())
    }

    /// The virtual host, which is empty for a login that has not named one.
    pub fn vhost(&self) -> &str {
        self.get("vhost").unwrap_or_default()
    }
}

/// What the filled text is used as.
#[derive(Debug, Clone, Copy)]
pub enum Syntax {
    Text,
    Dn,
    Regex,
}

#[derive(Debug, Clone)]
pub struct Template {
    /// Literal text, and the name of the variable after it.
    parts: Vec<(String, String)>,
    tail: String,
}

impl Template {
    pub fn new(mut text: &str) -> Self {
        let mut parts = Vec::new();
        while let Some((literal, rest)) = text.split_once("${")
            && let Some((name, rest)) = rest.split_once('}')
        {
            parts.push((literal.to_owned(), name.to_owned()));
            text = rest;
        }
        Template { parts, tail: text.to_owned() }
    }

    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|(_, name)| name.as_str())
    }

    /// Fills in one pass, so that a value cannot name another variable. A variable without a value stands for itself.
    pub fn fill(&self, variables: &Variables, syntax: Syntax) -> String {
        let mut filled = String::new();
        let mut in_value = false;
        for (literal, name) in &self.parts {
            let value = variables.get(name).map_or_else(|| Cow::Owned(format!("${{{name}}}")), Cow::Borrowed);
            in_value = ends_in_attribute_value(literal, in_value);
            filled.push_str(literal);
            filled.push_str(&match syntax {
                Syntax::Dn if in_value => ldap3::dn_escape(value),
                // Outside an attribute's value, the variable is a whole DN or an Active Directory logon name, and must
                // not be escaped.
                Syntax::Dn | Syntax::Text => value,
                Syntax::Regex => regex::escape(&value).into(),
            });
        }
        filled + &self.tail
    }
}

/// Whether a piece of a DN ends after the `=` of a component, given whether it starts there.
fn ends_in_attribute_value(piece: &str, mut in_value: bool) -> bool {
    let mut characters = piece.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '=' => in_value = true,
            ',' => in_value = false,
            _ => {}
        }
    }
    in_value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_escaped_for_its_place() {
        for (template, syntax, name, expected) in [
            ("cn=${username},o=x", Syntax::Dn, "a,ou=b", r"cn=a\2cou\3db,o=x"),
            (r"cn=a\, ${username}", Syntax::Dn, "b+c", r"cn=a\, b\2bc"),
            ("cn=${ad_domain}-${ad_user}", Syntax::Dn, r"D\u,v", r"cn=D-u\2cv"),
            ("${username}", Syntax::Dn, r"D\u", r"D\u"),
            ("cn=mq,${username}", Syntax::Dn, "cn=a,o=x", "cn=mq,cn=a,o=x"),
            ("^${username}-", Syntax::Regex, "a.*|", r"^a\.\*\|-"),
            ("${username} ${vhost} ${other} ${", Syntax::Text, "${vhost}", "${vhost} v ${other} ${"),
        ] {
            assert_eq!(Template::new(template).fill(&Variables::of_user(name).with("vhost", "v"), syntax), expected);
        }
    }
}

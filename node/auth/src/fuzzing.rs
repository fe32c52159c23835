//! Entry points that let the fuzz targets in `node/fuzz` reach private code.

use warren_metastore::projections::Access;

use crate::Question;
use crate::ldap::query;
use crate::ldap::template::{Syntax, Template, Variables};
use crate::oauth2::scope::{self, Scope};

/// LDAP queries, their way from `advanced.config` through a line, and names in DNs.
pub fn ldap_query(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = query::parse_tags(&text);
    if let Ok(parsed) = query::parse(&text) {
        let printed = warren_terms::parse(&text).unwrap().unwrap().to_string();
        assert_eq!(format!("{:?}", query::parse(&printed).unwrap()), format!("{parsed:?}"));
    }
    let variables = Variables::of_user(&text);
    Template::new(&text).fill(&variables, Syntax::Dn);
    // Escaping must keep any user name within one component of the DN, and must be reversible.
    let dn = Template::new("cn=${username}").fill(&variables, Syntax::Dn);
    let value = dn.strip_prefix("cn=").unwrap();
    assert!(!value.contains([',', '+', '=', ';', '"', '\0']));
    assert_eq!(ldap3::ldap_unescape(value).unwrap(), text);
}

/// An OAuth 2.0 scope grants only the permission that it names.
pub fn scope(text: &str) {
    let [scope, claim, vhost, exchange, key] = text.split(' ').collect::<Vec<_>>()[..] else { return };
    for syntax in [scope::Syntax::Wildcard, scope::Syntax::Regex] {
        let Some(parsed) = Scope::parse(scope, &serde_json::json!({"sub": claim}), syntax) else { continue };
        if parsed.allows(vhost, Question::Topic { permission: Access::Read, exchange, key }) {
            assert!(scope.starts_with("read:") && parsed.allows(vhost, Question::Vhost));
        }
    }
}

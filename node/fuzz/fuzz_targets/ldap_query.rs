//! LDAP queries, their way from `advanced.config` through a line, and names in DNs.

#![no_main]

#[allow(dead_code)]
#[path = "../../services/auth/src/ldap/query.rs"]
mod query;
#[allow(dead_code)]
#[path = "../../services/auth/src/ldap/template.rs"]
mod template;

use template::{Syntax, Template, Variables};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let _ = query::parse_tags(&text);
    if let Ok(parsed) = query::parse(&text) {
        let printed = warren_terms::parse(&text).unwrap().unwrap().to_string();
        assert_eq!(format!("{:?}", query::parse(&printed).unwrap()), format!("{parsed:?}"));
    }
    let variables = Variables::of_user(&text);
    Template::new(&text).fill(&variables, Syntax::Dn);
    // No name adds a component to a DN, and each is still there.
    let dn = Template::new("cn=${username}").fill(&variables, Syntax::Dn);
    let value = dn.strip_prefix("cn=").unwrap();
    assert!(!value.contains([',', '+', '=', ';', '"', '\0']));
    assert_eq!(ldap3::ldap_unescape(value).unwrap(), text);
});

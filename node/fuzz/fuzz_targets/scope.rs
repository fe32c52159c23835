//! An OAuth 2.0 scope grants only the permission that it names.

#![no_main]

#[allow(dead_code)]
#[path = "../../services/auth/src/question.rs"]
mod question;
#[allow(dead_code)]
#[path = "../../services/auth/src/oauth2/scope.rs"]
mod scope;

use question::{Question, permission_name};
use warren_metastore::projections::Access;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let [scope, claim, vhost, exchange, key] = text.split(' ').collect::<Vec<_>>()[..] else { return };
    let Some(parsed) = scope::Scope::parse(scope, &serde_json::json!({"sub": claim})) else { return };
    if parsed.allows(vhost, Question::Topic { permission: Access::Read, exchange, key }) {
        assert!(scope.starts_with("read:") && parsed.allows(vhost, Question::Vhost));
    }
});

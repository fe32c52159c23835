//! Keys for authentication and passwords.

use serde_json::json;

use super::{Key, key, put, set};
use crate::config::settings::Mechanism;
use crate::config::{auth, passwords, value};

pub(super) const LOGIN: &[Key] = &[
    key(
        "auth_mechanisms.*",
        "",
        "SASL mechanisms, in order; also [EXTERNAL](../guides/security.md#login-by-certificate)",
    )
    .parsed(|d, key, v| {
        let known = [Mechanism::Plain, Mechanism::AmqPlain, Mechanism::Anonymous, Mechanism::External];
        let mechanism = value::word(v, &known.map(|mechanism| (mechanism.name(), mechanism)))?;
        put(&mut d.mechanisms, key, mechanism);
        Ok(())
    })
    .unset("PLAIN, AMQPLAIN, ANONYMOUS")
    .shown(|s| s.auth.mechanisms.iter().map(|mechanism| mechanism.name()).collect()),
    key("auth_backends.*", "", "the chain of [backends](../guides/authentication.md)")
        .parsed(auth::deferred)
        .also(&["auth_backends.*.authn", "auth_backends.*.authz"])
        .unset("`internal`"),
    key("http_dispatch.auth_backends.*", "", "a separate chain for the HTTP API, the web UI and metrics")
        .parsed(auth::deferred)
        .also(&["http_dispatch.auth_backends.*.authn|authz"])
        .unset("as `auth_backends`"),
    key("auth_oauth2|auth_http|auth_cache.**", "", "see [Authentication](../guides/authentication.md)")
        .parsed(auth::deferred),
    key("auth_ldap.**", "", "see [LDAP](../guides/ldap.md)").parsed(auth::deferred),
    key("auth_failure_delay", "3s", "delay after a failed login")
        .duration(|s| &mut s.handshake.auth_failure_delay)
        .shown_parsed(),
    key("anonymous_login_user", "guest", "the user of ANONYMOUS; `none` disables that mechanism")
        .parsed(|d, _, v| set(&mut d.anonymous_user, Ok(Some(v.to_owned()))))
        .shown(|s| s.auth.anonymous.as_ref().map_or("none", |(user, _)| user.as_str()).into()),
    key("anonymous_login_pass", "guest", "that user's password")
        .parsed(|d, _, v| set(&mut d.anonymous_pass, Ok(Some(v.to_owned())))),
    key(
        "loopback_users.*",
        "",
        "`true` restricts the named user to [loopback](access-rules.md#loopback); `false` exempts it",
    )
    .parsed(|d, key, v| {
        // People derive this form from `loopback_users = none`, and RabbitMQ reads it as false.
        let is_none = v == "none";
        d.caution = is_none.then_some("is `none`, which counts as `false`: this user may log in from any address");
        d.loopback.set_user(key[0], !is_none && value::boolean(v)?);
        Ok(())
    })
    .unset("guest")
    .shown(|s| json!(s.auth.loopback.users)),
    key("loopback_users", "", "`none` exempts all users").parsed(|d, _, v| {
        value::word(v, &[("none", ())])?;
        d.loopback.exempt_all();
        Ok(())
    }),
    key("restrict_guest_user", "true", "`false` lets `guest` log in from anywhere once its password is chosen")
        .parsed(|d, _, v| set(&mut d.loopback.frees_guest, value::boolean(v).map(|restricts| !restricts))),
    key("track_auth_attempt_source", "false", "also [counts logins](http-api.md#login-attempts) by address and user")
        .boolean(|s| &mut s.auth.track_sources)
        .shown_parsed(),
];

pub(super) const PASSWORDS: &[Key] = &[
    key("credential_validator.min_length", "", "in bytes").parsed(|d, _, v| d.validator.set(&["min_length"], v)),
    key("credential_validator.regexp", "", "a pattern that passwords must match")
        .parsed(|d, _, v| d.validator.set(&["regexp"], v)),
    key(
        "credential_validator.validation_backend",
        "",
        "one of RabbitMQ's three modules; both rules apply unless it is \
         `rabbit_credential_validator_accept_everything`",
    )
    .parsed(|d, _, v| d.validator.set(&["validation_backend"], v)),
    key(
        "password_hashing_module",
        "rabbit_password_hashing_pbkdf2_sha256",
        "[PBKDF2](access-rules.md#pbkdf2), or the fast `rabbit_password_hashing_sha256` or `rabbit_password_hashing_sha512`",
    )
    .parsed(passwords::hashing),
];

//! Keys for users and authentication.

use super::{Key, name, put, set, toggle};
use crate::config::settings::Mechanism;
use crate::config::{auth, passwords, value};

pub(super) const KEYS: &[Key] = &[
    ("auth_failure_delay", "3s", |d, _, v| set(&mut d.settings.handshake.auth_failure_delay, value::milliseconds(v))),
    ("track_auth_attempt_source", "false", |d, _, v| set(&mut d.settings.auth.track_sources, value::boolean(v))),
    ("default_user", "guest", |d, _, v| name(&mut d.settings.defaults.user, v)),
    ("default_pass", "guest", |d, _, v| set(&mut d.settings.defaults.pass, Ok(v.to_owned()))),
    ("credential_validator.validation_backend|min_length|regexp", "", |d, key, v| d.validator.set(key, v)),
    ("password_hashing_module", "rabbit_password_hashing_sha256", passwords::hashing),
    ("default_vhost", "/", |d, _, v| name(&mut d.settings.defaults.vhost, v)),
    ("default_permissions.configure", "", |d, _, v| set(&mut d.settings.defaults.permissions[0], Ok(v.to_owned()))),
    ("default_permissions.write", "", |d, _, v| set(&mut d.settings.defaults.permissions[1], Ok(v.to_owned()))),
    ("default_permissions.read", "", |d, _, v| set(&mut d.settings.defaults.permissions[2], Ok(v.to_owned()))),
    ("default_user_tags.*", "", |d, key, v| {
        let on = value::boolean(v)?;
        toggle(d.tags.get_or_insert_default(), key, on);
        Ok(())
    }),
    ("loopback_users", "", |d, _, v| {
        value::word(v, &[("none", ())])?;
        d.loopback = Some(Vec::new());
        Ok(())
    }),
    ("loopback_users.*", "", |d, key, v| {
        let on = value::boolean(v)?;
        toggle(d.loopback.get_or_insert_default(), key, on);
        Ok(())
    }),
    ("anonymous_login_user", "guest", |d, _, v| {
        d.anonymous_user = Some(v.to_owned());
        Ok(())
    }),
    ("anonymous_login_pass", "guest", |d, _, v| {
        d.anonymous_pass = Some(v.to_owned());
        Ok(())
    }),
    ("auth_mechanisms.*", "", |d, key, v| {
        let known = [Mechanism::Plain, Mechanism::AmqPlain, Mechanism::Anonymous, Mechanism::External];
        let mechanism = value::word(v, &known.map(|mechanism| (mechanism.name(), mechanism)))?;
        put(&mut d.mechanisms, key, mechanism);
        Ok(())
    }),
    ("auth_backends.*", "", auth::deferred),
    ("auth_backends.*.authn", "", auth::deferred),
    ("auth_backends.*.authz", "", auth::deferred),
    ("http_dispatch.auth_backends.*", "", auth::deferred),
    ("http_dispatch.auth_backends.*.authn|authz", "", auth::deferred),
    ("auth_oauth2|auth_http|auth_ldap|auth_cache.**", "", auth::deferred),
];

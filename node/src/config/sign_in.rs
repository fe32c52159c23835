//! The web UI's single sign-on: `management.oauth_*`. It is read after the backends, whose providers it uses.

use std::sync::Arc;

use warren_auth::{Chain, SettingError, SignIn, SignInSettings};
use warren_net::Applied;

use super::syntax::Assignment;
use super::{Problem, warn_ignored, warn_once};

const SWITCH: &str = "management.oauth_enabled";

/// `chain` is that of the HTTP ports.
pub(super) fn read(
    assignments: &[Assignment],
    chain: &Chain,
    problems: &mut Vec<Problem>,
    warnings: &mut Vec<Problem>,
) -> Option<Arc<SignIn>> {
    let mut settings = SignInSettings::default();
    let mut applied = Vec::new();
    let mut invalid = Vec::new();
    for line in assignments.iter().filter(|line| line.name().starts_with("management.oauth_")) {
        let key: Vec<&str> = line.key.iter().skip(1).map(String::as_str).collect();
        match settings.set(&key, &line.value) {
            Ok(Applied::Yes) => applied.push(line),
            Ok(Applied::NoEffect(reason)) => warn_ignored(warnings, line, &format!("has no effect: {reason}")),
            // An unknown key was already reported when the line was looked up in the table of keys.
            Err(SettingError::UnknownKey) => {}
            Err(error) => invalid.push(Problem::new(line.origin.clone(), format!("{}: {error}", line.name()))),
        }
    }
    if settings.is_enabled() {
        problems.extend(invalid);
    } else {
        warnings.extend(invalid);
    }
    let mut omissions = Vec::new();
    let sign_in = settings.build(chain, &mut omissions);
    for line in applied {
        if line.name() == SWITCH {
            omissions.iter().for_each(|why| warn_once(warnings, line, &format!("is true, but {why}")));
        } else if !settings.is_enabled() {
            warn_ignored(warnings, line, &format!("has no effect: {SWITCH} is not true"));
        }
    }
    let sign_in = sign_in?;
    // The OAuth backend has warned of the keys that it ignores. Withdraw the warnings for keys that the sign-in uses.
    for line in assignments.iter().filter(|line| sign_in.uses_key(&line.name())) {
        warnings.retain(|warning| warning.ignored_key != Some(line.name()));
    }
    Some(Arc::new(sign_in))
}

#[cfg(test)]
mod tests {
    use crate::config::tests::load_text;

    const BACKEND: &str = "auth_backends.1 = oauth2\nauth_oauth2.resource_server_id = mq
        auth_oauth2.jwks_uri = http://127.0.0.1/keys";
    const CLIENT: &str = "management.oauth_enabled = true\nmanagement.oauth_client_id = ui";
    const PROVIDER: &str = "auth_oauth2.issuer = http://127.0.0.1\nauth_oauth2.token_endpoint = http://127.0.0.1/t";

    /// Whether single sign-on is offered, and the warnings.
    fn load(lines: &[&str]) -> (bool, String) {
        let loaded = load_text(&lines.join("\n"), &[]).unwrap();
        (loaded.settings.management.api.sign_in.is_some(), loaded.warnings.iter().map(|line| &*line.text).collect())
    }

    #[test]
    fn keys_of_the_backend_that_only_the_sign_in_uses_draw_no_warning() {
        assert_eq!(load(&[BACKEND, PROVIDER, CLIENT]), (true, String::new()));
    }

    #[test]
    fn an_incomplete_sign_in_is_left_out_with_a_warning() {
        let cases: [(&[&str], &str); 8] = [
            (&["management.oauth_enabled = Off", "management.oauth_initiated_logon_type = x"], "sp_initiated or"),
            (&[CLIENT], "do not include oauth2"),
            (&[BACKEND, PROVIDER, CLIENT, "http_dispatch.auth_backends.1 = internal"], "do not include oauth2"),
            (&[BACKEND, CLIENT], "oauth_provider_url: it, or the provider's issuer, must be set"),
            (&[BACKEND, CLIENT, "management.oauth_provider_url = http://login.invalid"], "expected an https URL"),
            (&[BACKEND, PROVIDER, "management.oauth_enabled = true"], "oauth_client_id: it must be set"),
            (&[BACKEND, PROVIDER], "auth_oauth2.token_endpoint has no effect"),
            (&["management.oauth_client_id = ui"], "management.oauth_enabled is not true"),
        ];
        for (lines, expected) in cases {
            let (offered, warnings) = load(lines);
            assert!(!offered && warnings.contains(expected), "{lines:?}: {warnings}");
        }
    }

    #[test]
    fn a_key_that_the_flow_cannot_honour_draws_a_warning() {
        for (line, expected) in [
            ("management.oauth_response_type = token", "always code"),
            ("management.oauth_provider_url = http://127.0.0.1/b", "oauth_provider_url has no effect"),
            ("management.oauth_initiated_logon_type = idp_initiated", "oauth_client_id has no effect"),
            ("management.oauth_authorization_endpoint_params.state = 1", "the node chooses this parameter"),
            ("management.oauth_resource_servers.other.label = x", "no resource server 'other'"),
        ] {
            let (offered, warnings) = load(&[BACKEND, PROVIDER, CLIENT, line]);
            assert!(offered && warnings.contains(expected), "{line}: {warnings}");
        }
    }
}

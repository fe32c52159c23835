//! The web UI's single sign-on, in headless Chromium. The program runs the identity provider and a load balancer.

use warren_cluster_tests::{PortBlock, Program, Setup, can_isolate, isolated};

use super::pki::Pki;

const CONFIDENTIAL_CLIENT: &str = "
    auth_backends.1 = oauth2
    auth_backends.2 = internal
    auth_oauth2.resource_server_id = mq
    auth_oauth2.scope_prefix = mq.
    auth_oauth2.additional_scopes_key = roles
    management.oauth_enabled = true
    management.oauth_client_id = confidential
    management.oauth_client_secret = s3cret+&=
    management.oauth_authorization_endpoint_params.resource = urn:mq
    management.oauth_token_endpoint_params.resource = urn:mq";

const MORE_WAYS: &str = "
    auth_oauth2.resource_servers.1.id = dev
    auth_oauth2.resource_servers.2.id = portal
    management.oauth_disable_basic_auth = false
    management.oauth_resource_servers.dev.label = <b>Development</b>
    management.oauth_resource_servers.dev.oauth_client_id = public
    management.oauth_resource_servers.dev.oauth_client_secret = ''
    management.oauth_resource_servers.dev.oauth_authorization_endpoint_params.resource = urn:dev
    management.oauth_resource_servers.dev.oauth_token_endpoint_params.resource = urn:dev
    management.oauth_resource_servers.portal.oauth_initiated_logon_type = idp_initiated";

#[test]
fn users_sign_in_to_the_web_ui_at_an_identity_provider() {
    // Chromium aborts its requests when any interface gains or loses an address.
    if can_isolate() { isolated(sign_in) } else { sign_in() }
}

fn sign_in() {
    let pki = Pki::new();
    let claim = PortBlock::new();
    let issuer = format!("https://localhost:{}", claim.amqp(0));
    let provider = format!("auth_oauth2.issuer = {issuer}\nauth_oauth2.https.cacertfile = {}", pki.path("ca.pem"));
    let setup = || Setup::new().http().line(CONFIDENTIAL_CLIENT).line(&provider);
    let balanced = setup().line("management.path_prefix = /mq").start(2);
    let portal = format!("management.oauth_resource_servers.portal.oauth_provider_url = {issuer}/portal");
    let mixed = setup().line(MORE_WAYS).line(&portal).start(1);
    let brief = setup().line("management.login_session_timeout = 3s").start(1);
    Program::node("sign_in.js")
        .arg("--ports", format!("{},{}", balanced.http_port(0), balanced.http_port(1)))
        .arg("--mixed", mixed.http_port(0))
        .arg("--brief", brief.http_port(0))
        .arg("--issuer", issuer)
        .arg("--pki", pki.path(""))
        .arg("--limit", 900)
        .pass();
    let log = [balanced[0].log(), balanced[1].log(), mixed[0].log()].concat();
    for reason in ["wrong or missing state", "it has expired", "invalid_grant"] {
        assert!(log.contains(reason), "{reason}: {log}");
    }
    assert!(!["eyJ", "s3cret", "panicked"].iter().any(|text| log.contains(text)), "{log}");
}

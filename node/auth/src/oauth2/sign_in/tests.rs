use serde_json::json;

use super::discovery::Discovery;
use super::*;
use crate::ChainSettings;

const BASE: &str = "auth_backends.1 = oauth2\nauth_oauth2.resource_server_id = mq
    auth_oauth2.issuer = http://user:hidden@127.0.0.1\nmanagement.oauth_enabled = true
    management.oauth_client_id = ui\nmanagement.oauth_client_secret = hidden/1";

fn sign_in(lines: &str) -> SignIn {
    let mut chain = ChainSettings::default();
    let mut settings = SignInSettings::default();
    for (key, text) in BASE.lines().chain(lines.lines()).filter_map(|line| line.split_once('=')) {
        match &key.trim().split('.').collect::<Vec<_>>()[..] {
            ["management", key @ ..] => settings.set(key, text.trim()).unwrap(),
            key => chain.set(key, text.trim()).unwrap(),
        };
    }
    settings.build(&chain.build().unwrap(), &mut Vec::new()).unwrap()
}

#[test]
fn resource_servers_inherit_from_the_root_and_listed_ones_come_first() {
    let sign_in = sign_in(
        "auth_oauth2.resource_servers.1.id = off\nauth_oauth2.resource_servers.2.id = dev
        management.oauth_resource_servers.off.disabled = true\nmanagement.oauth_resource_servers.7.id = dev
        management.oauth_resource_servers.7.oauth_scopes = a\nmanagement.oauth_resource_servers.7.oauth_client_secret =",
    );
    let offered = sign_in.resources.iter().map(|resource| {
        let party = resource.relying_party.as_ref().unwrap();
        (&*resource.id, &*party.client_id, &*party.scopes, party.secret.is_some())
    });
    assert_eq!(Vec::from_iter(offered), [("dev", "ui", "a", false), ("mq", "ui", "openid", true)]);
    assert!(!format!("{sign_in:?}").contains("hidden"));
}

#[test]
fn only_the_configured_issuer_is_accepted() {
    let party =
        sign_in("management.oauth_provider_url = http://127.0.0.1/b").resources.remove(0).relying_party.unwrap();
    assert!(party.is_issuer("http://127.0.0.1/", None));
    for other in ["http://127.0.0.1/b", "http://127.0.0.1:81", "other"] {
        assert!(!party.is_issuer(other, Some(other)), "{other}");
    }
}

#[test]
fn a_refusal_quotes_no_secret() {
    let party = sign_in("").resources.remove(0).relying_party.unwrap();
    let refusal = party.refusal("invalid_grant", "hidden/1 hidden%2F1\nr3fresh", &[("refresh_token", "r3fresh")]);
    assert_eq!(refusal.to_string(), "the identity provider answered invalid_grant: *** *** ***");
}

#[test]
fn discovered_endpoints_need_tls_and_configured_ones_replace_them() {
    let configured = [("authorization_endpoint".to_owned(), "https://own.invalid/".to_owned())];
    let discovery = Discovery::new("https://login.invalid".parse().unwrap(), configured.into(), Default::default());
    let parse = |url: &str| discovery.parse(&json!({"authorization_endpoint": url, "token_endpoint": url}).to_string());
    assert_eq!(parse("https://login.invalid/").unwrap().authorization.as_str(), "https://own.invalid/");
    for url in ["http://login.invalid/", "http://127.0.0.1/", "javascript:alert(1)", ""] {
        assert!(parse(url).is_err(), "{url}");
    }
}

/// Answers one request, and returns its body.
fn answer(listener: &std::net::TcpListener, status: u16, reply: &serde_json::Value) -> String {
    use std::io::{BufRead, BufReader, Read, Write};
    let mut socket = BufReader::new(listener.accept().unwrap().0);
    let head: Vec<_> = socket.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let body = std::io::read_to_string(socket.by_ref().take(length.unwrap_or(0))).unwrap();
    let length = reply.to_string().len();
    write!(socket.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{reply}")
        .unwrap();
    body
}

#[tokio::test]
async fn a_renewal_names_its_scopes_unless_the_provider_refuses_them() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let lines = format!("auth_oauth2.issuer = {url}\nmanagement.oauth_scopes = asked");
    let party = sign_in(&lines).resources.remove(0).relying_party.unwrap();
    let home = url.parse().unwrap();
    let provider = std::thread::spawn(move || {
        answer(&listener, 200, &json!({"issuer": url, "authorization_endpoint": url, "token_endpoint": url}));
        let grant = json!({"access_token": "a", "scope": "granted"});
        let refusal = json!({"error": "invalid_scope"});
        [(200, &grant), (400, &refusal), (200, &grant)].map(|(status, reply)| answer(&listener, status, reply))
    });

    let granted = party.refresh(&home, "r", None).await.unwrap().scopes;
    party.refresh(&home, "r", granted.as_deref()).await.unwrap();
    let forms = provider.join().unwrap();
    let scopes = forms.each_ref().map(|form| form.split('&').find_map(|pair| pair.strip_prefix("scope=")));
    assert_eq!(scopes, [Some("asked"), Some("granted"), None]);
}

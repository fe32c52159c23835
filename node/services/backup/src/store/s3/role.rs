//! The services that hand out a role's temporary key.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use jiff::Timestamp;
use ureq::http::{Method, StatusCode};
use url::{Host, Url, form_urlencoded};

use super::credentials::Credentials;
use super::http::{Http, Request};
use super::refusal::Refusal;
use super::settings::parse_endpoint;
use super::{S3Error, S3Settings, xml};

const INSTANCE_METADATA: &str = "http://169.254.169.254";
const ECS_AGENT: Ipv4Addr = Ipv4Addr::new(169, 254, 170, 2);
const EKS_AGENT: Ipv4Addr = Ipv4Addr::new(169, 254, 170, 23);
const EKS_AGENT_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23);
/// The services of a container and of an instance run on the same machine.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPLY_BYTES: u64 = 64 << 10;

/// The variables with which ECS and EKS Pod Identity name a container's credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ContainerVariables {
    pub relative_uri: Option<String>,
    pub full_uri: Option<String>,
    pub token: Option<String>,
    pub token_file: Option<String>,
}

/// The services on this machine have a client of their own, which never uses the proxy.
pub enum Role {
    /// AssumeRoleWithWebIdentity.
    Web {
        url: Url,
        arn: String,
        token_file: String,
    },
    Container {
        url: Url,
        variables: ContainerVariables,
        local: Http,
    },
    /// Version 2 of EC2's instance metadata service.
    Instance {
        url: Url,
        local: Http,
    },
}

/// The reply of a container's or an instance's service.
#[derive(serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

impl Role {
    pub fn new(settings: &S3Settings) -> Result<Self, S3Error> {
        let client_for = |url: &Url| {
            let tls = (url.scheme() == "https").then(|| settings.connector()).transpose();
            tls.map(|tls| Http::new(tls, None, LOCAL_TIMEOUT))
        };

        if let S3Settings { role_arn: Some(arn), web_identity_token_file: Some(file), .. } = settings {
            return Ok(Role::Web { url: settings.token_service()?, arn: arn.clone(), token_file: file.clone() });
        }
        // The metadata service is no fallback: its role is the whole machine's, and off EC2 anybody may answer.
        if settings.instance_role {
            let url = parse_endpoint(settings.metadata_endpoint.as_deref().unwrap_or(INSTANCE_METADATA))?;
            return Ok(Role::Instance { local: client_for(&url)?, url });
        }
        let url = settings.container.url()?;
        Ok(Role::Container { local: client_for(&url)?, url, variables: settings.container.clone() })
    }

    /// Makes one attempt to get a key, and returns it with its expiry.
    pub fn assume(&self, http: &Http) -> Result<(Credentials, Timestamp), S3Error> {
        let (service, issued) = match self {
            Role::Web { url, arn, token_file } => ("the token service", of_web_identity(http, url, arn, token_file)),
            Role::Container { url, variables, local } => ("the container's agent", of_container(local, url, variables)),
            Role::Instance { url, local } => ("the instance metadata service", of_instance(local, url)),
        };
        let key = issued.and_then(|Issued { access_key_id, secret_access_key, token, expiration }| {
            let expires: Timestamp = expiration.parse().map_err(|_| S3Error::NoKey)?;
            Ok((Credentials { key_id: access_key_id, secret: secret_access_key, token: Some(token) }, expires))
        });
        key.map_err(|cause| {
            let cause = match cause {
                S3Error::Refused { status, code, message } | S3Error::Full { status, code, message } => {
                    S3Error::RoleRefused { status, code, message }
                }
                other => other,
            };
            S3Error::Role { service, cause: cause.into() }
        })
    }
}

impl ContainerVariables {
    fn url(&self) -> Result<Url, S3Error> {
        let text = match (&self.relative_uri, &self.full_uri) {
            (Some(path), _) => format!("http://{ECS_AGENT}/{}", path.trim_start_matches('/')),
            (None, Some(text)) => text.clone(),
            (None, None) => return Err(S3Error::NoCredentials),
        };

        // As in AWS's SDKs, the token and the key travel without TLS only on this machine.
        let is_local = |url: &Url| match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback() || ip == ECS_AGENT || ip == EKS_AGENT,
            Some(Host::Ipv6(ip)) => ip.is_loopback() || ip == EKS_AGENT_V6,
            host => host == Some(Host::Domain("localhost")),
        };
        let is_safe = |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && is_local(url));
        Url::parse(&text).ok().filter(is_safe).ok_or(S3Error::InvalidContainerUri)
    }
}

fn of_web_identity(http: &Http, url: &Url, arn: &str, token_file: &str) -> Result<Issued, S3Error> {
    let form = form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", "AssumeRoleWithWebIdentity")
        .append_pair("Version", "2011-06-15")
        .append_pair("RoleArn", arn)
        .append_pair("RoleSessionName", "warren-backup")
        .append_pair("WebIdentityToken", &read_token(token_file)?)
        .finish();
    let request = Request { body: form.as_bytes(), ..small_request(Method::POST, url.clone()) };
    let reply = http.send(request.with_header("content-type", "application/x-www-form-urlencoded"))?;

    match xml::fields(&reply, ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"]) {
        [Some(access_key_id), Some(secret_access_key), Some(token), Some(expiration)] => {
            Ok(Issued { access_key_id, secret_access_key, token, expiration })
        }
        _ => Err(without_key(&reply)),
    }
}

fn of_container(http: &Http, url: &Url, variables: &ContainerVariables) -> Result<Issued, S3Error> {
    let token = variables.token_file.as_deref().map(read_token).transpose()?.or_else(|| variables.token.clone());
    let mut request =
        Request { secrets: Some(token.iter().cloned().collect()), ..small_request(Method::GET, url.clone()) };
    request.headers.extend(token.map(|token| ("authorization", token)));
    parse(&http.send(request)?)
}

fn of_instance(http: &Http, url: &Url) -> Result<Issued, S3Error> {
    let ask = |method: Method, path: &str, header: &'static str, value: &str| {
        let mut url = url.clone();
        url.set_path(path);
        let secrets = Some(if method == Method::GET { vec![value.to_owned()] } else { Vec::new() });
        http.send(Request { secrets, ..small_request(method, url) }.with_header(header, value))
    };
    let text = |reply: Vec<u8>| String::from_utf8_lossy(&reply).trim().to_owned();

    let token = text(ask(Method::PUT, "/latest/api/token", "x-aws-ec2-metadata-token-ttl-seconds", "60")?);
    let get = |role: &str| {
        let path = format!("/latest/meta-data/iam/security-credentials/{role}");
        ask(Method::GET, &path, "x-aws-ec2-metadata-token", &token)
    };
    match get("") {
        Err(S3Error::Refused { status: 404, .. }) => Err(S3Error::NoInstanceRole),
        role => parse(&get(&text(role?))?),
    }
}

fn small_request(method: Method, url: Url) -> Request<'static> {
    Request { max_bytes: MAX_REPLY_BYTES, ..Request::new(method, url) }
}

/// The parser's error is dropped, since it may quote the key.
fn parse(reply: &[u8]) -> Result<Issued, S3Error> {
    serde_json::from_slice(reply).map_err(|_| without_key(reply))
}

/// The error for a reply that has the status of a success.
fn without_key(reply: &[u8]) -> S3Error {
    let refusal = Refusal::read(reply);
    if refusal.has_reason() { refusal.into_error(StatusCode::OK) } else { S3Error::NoKey }
}

/// The file is read for each renewal, since the platform rotates the token.
fn read_token(path: &str) -> Result<String, S3Error> {
    let token = std::fs::read_to_string(path).map_err(|cause| S3Error::Token { path: path.into(), cause })?;
    Ok(token.trim().to_owned())
}

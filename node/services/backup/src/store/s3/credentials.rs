//! The key that signs requests: a fixed one, or a temporary one from AssumeRoleWithWebIdentity. No instance metadata
//! service is ever asked.

use std::path::PathBuf;

use jiff::Timestamp;
use parking_lot::Mutex;
use ureq::http::Method;
use url::{Url, form_urlencoded};

use super::http::{Http, Request};
use super::{S3Error, S3Settings, xml};

/// A temporary key is replaced this long before it expires.
const RENEWAL_MARGIN_SECONDS: i64 = 300;

#[derive(Clone)]
pub struct Credentials {
    pub key_id: String,
    pub secret: String,
    /// Only a temporary key has one.
    pub token: Option<String>,
}

pub enum Identity {
    Key(Credentials),
    Web(Box<WebIdentity>),
}

pub struct WebIdentity {
    service: Url,
    role: String,
    token_file: PathBuf,
    session: Mutex<Option<Session>>,
}

#[derive(Clone)]
struct Session {
    credentials: Credentials,
    expires: Timestamp,
}

impl Identity {
    pub fn new(settings: &S3Settings) -> Result<Self, S3Error> {
        match settings {
            S3Settings { access_key_id: Some(key), secret_access_key: Some(secret), session_token, .. } => {
                Ok(Identity::Key(Credentials {
                    key_id: key.clone(),
                    secret: secret.clone(),
                    token: session_token.clone(),
                }))
            }
            S3Settings { role_arn: Some(role), web_identity_token_file: Some(file), .. } => {
                Ok(Identity::Web(Box::new(WebIdentity {
                    service: settings.token_service()?,
                    role: role.clone(),
                    token_file: file.into(),
                    session: Mutex::default(),
                })))
            }
            _ => Err(S3Error::NoCredentials),
        }
    }

    pub fn credentials(&self, http: &Http) -> Result<Credentials, S3Error> {
        match self {
            Identity::Key(credentials) => Ok(credentials.clone()),
            Identity::Web(identity) => identity.credentials(http).map_err(|cause| S3Error::Role(cause.into())),
        }
    }
}

impl WebIdentity {
    fn credentials(&self, http: &Http) -> Result<Credentials, S3Error> {
        let needed_until = Timestamp::now().as_second() + RENEWAL_MARGIN_SECONDS;
        let current = self.session.lock().clone();
        if let Some(session) = current.filter(|session| session.expires.as_second() > needed_until) {
            return Ok(session.credentials);
        }

        // Ask without the lock, or threads would wait for a stalled service one after the other.
        let session = self.assume_role(http)?;
        Ok(self.session.lock().insert(session).credentials.clone())
    }

    fn assume_role(&self, http: &Http) -> Result<Session, S3Error> {
        // Read the file each time, since the platform rotates the token.
        let token = std::fs::read_to_string(&self.token_file)
            .map_err(|cause| S3Error::Token { path: self.token_file.clone(), cause })?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("Action", "AssumeRoleWithWebIdentity")
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", &self.role)
            .append_pair("RoleSessionName", "warren-backup")
            .append_pair("WebIdentityToken", token.trim())
            .finish();
        let request = Request { body: form.as_bytes(), ..Request::new(Method::POST, self.service.clone()) };
        let reply = http.send(request.with_header("content-type", "application/x-www-form-urlencoded"))?;

        let fields = xml::fields(&reply, ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"]);
        let [Some(key_id), Some(secret), Some(token), Some(expires)] = fields else { return Err(S3Error::Malformed) };
        let expires = expires.parse().map_err(|_| S3Error::Malformed)?;
        Ok(Session { credentials: Credentials { key_id, secret, token: Some(token) }, expires })
    }
}

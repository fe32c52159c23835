//! The key that signs requests: a fixed one, or a role's temporary one, which is renewed before it expires,
//! or when the store says that it has.

use jiff::Timestamp;
use parking_lot::Mutex;

use super::http::Http;
use super::role::Role;
use super::{S3Error, S3Settings};

/// A temporary key is replaced this long before it expires.
const RENEWAL_MARGIN_SECONDS: i64 = 300;
/// The time between two attempts to replace a key that is still valid.
const RENEWAL_PAUSE_SECONDS: i64 = 20;
/// A key is not used this close to its end, since a request takes time to arrive.
const EXPIRY_MARGIN_SECONDS: i64 = 10;

#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub key_id: String,
    pub secret: String,
    /// Only a temporary key has one.
    pub token: Option<String>,
}

pub enum Identity {
    Key(Credentials),
    Role(Box<Assumed>),
}

pub struct Assumed {
    role: Role,
    session: Mutex<Option<Session>>,
    /// Held while a key that the store has refused is replaced.
    replacing: Mutex<()>,
}

/// A temporary key. The times are in seconds since 1970.
struct Session {
    credentials: Credentials,
    expires: i64,
    renew_at: i64,
}

impl Identity {
    pub fn new(settings: &S3Settings) -> Result<Self, S3Error> {
        if let S3Settings { access_key_id: Some(key), secret_access_key: Some(secret), session_token, .. } = settings {
            let token = session_token.clone();
            return Ok(Identity::Key(Credentials { key_id: key.clone(), secret: secret.clone(), token }));
        }
        Ok(Identity::Role(Box::new(Assumed {
            role: Role::new(settings)?,
            session: Mutex::default(),
            replacing: Mutex::default(),
        })))
    }

    pub fn credentials(&self, http: &Http) -> Result<Credentials, S3Error> {
        match self {
            Identity::Key(credentials) => Ok(credentials.clone()),
            Identity::Role(assumed) => assumed.credentials(http),
        }
    }

    pub fn is_role(&self) -> bool {
        matches!(self, Identity::Role(_))
    }

    /// Gets another key for one that the store calls expired, unless it is a fixed key.
    pub fn replace(&self, refused: &Credentials, http: &Http) -> Result<(), S3Error> {
        match self {
            Identity::Key(_) => Ok(()),
            Identity::Role(assumed) => assumed.replace(refused, http),
        }
    }
}

impl Assumed {
    /// All threads are refused together, and only the first asks. If that fails, it leaves no key, so that the others do
    /// not wait here one after the other.
    fn replace(&self, refused: &Credentials, http: &Http) -> Result<(), S3Error> {
        let _replacing = self.replacing.lock();
        if self.session.lock().as_ref().is_none_or(|session| session.credentials != *refused) {
            return Ok(());
        }
        let renewed = self.role.assume(http).map(Session::new);
        let mut current = self.session.lock();
        *current = None;
        *current = Some(renewed?);
        Ok(())
    }

    fn credentials(&self, http: &Http) -> Result<Credentials, S3Error> {
        if let Some(session) = self.session.lock().as_mut().filter(|session| session.is_valid()) {
            if now() < session.renew_at {
                return Ok(session.credentials.clone());
            }
            // The other threads go on with the old key while this one renews it.
            session.renew_at = now() + RENEWAL_PAUSE_SECONDS;
        }

        // Ask without the lock, or threads would wait for a stalled service one after the other.
        let renewed = self.role.assume(http);
        let mut current = self.session.lock();
        match renewed {
            Ok(issued) => Ok(current.insert(Session::new(issued)).credentials.clone()),
            Err(error) => {
                let Some(session) = current.as_mut().filter(|session| session.is_valid()) else { return Err(error) };
                tracing::warn!(%error, "failed to renew the key for S3; the old one is still valid");
                session.renew_at = now() + RENEWAL_PAUSE_SECONDS;
                Ok(session.credentials.clone())
            }
        }
    }
}

impl Session {
    fn new((credentials, expires): (Credentials, Timestamp)) -> Self {
        let expires = expires.as_second();
        Session { credentials, expires, renew_at: expires - RENEWAL_MARGIN_SECONDS }
    }

    fn is_valid(&self) -> bool {
        now() + EXPIRY_MARGIN_SECONDS < self.expires
    }
}

fn now() -> i64 {
    Timestamp::now().as_second()
}

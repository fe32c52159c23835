//! A prefix of an S3 bucket as a store. It uses PutObject, GetObject, DeleteObject and ListObjectsV2.
//!
//! A request's headers let anybody repeat it, so no error or log line may show them.

mod credentials;
mod error;
mod http;
mod refusal;
mod role;
mod settings;
mod signature;
#[cfg(test)]
mod tests;
mod xml;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use ureq::http::Method;
use url::Url;

use self::credentials::Identity;
pub use self::error::S3Error;
use self::http::{Http, Request};
pub use self::settings::{AddressingStyle, S3Settings};
use super::address::is_segment;
use super::{Address, Listing, Store};
use crate::{Error, Result};

/// How long a writer waits for a rival's upload to arrive, in a store without conditional writes.
const RIVAL_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 2000 });

struct Client {
    bucket: String,
    /// Ends with a slash.
    url: Url,
    region: String,
    kms_key_id: Option<String>,
    identity: Identity,
    http: Http,
}

impl Client {
    fn request(&self, method: Method, key: &str) -> Request<'static> {
        let mut url = self.url.clone();
        url.set_path(&format!("{}{}", self.url.path(), signature::canonical_path(key)));
        Request::new(method, url)
    }

    fn send(&self, request: &Request<'_>) -> Result<Vec<u8>, S3Error> {
        let body_hash = signature::sha256(request.body);
        let mut was_cut_off = false;
        let may_pass = |error: &S3Error| error.is_transient() || (error.is_expired_key() && self.identity.is_role());
        let reply = self.http.retry(may_pass, || {
            // Sign each attempt anew, since both a signature and a temporary key expire.
            let mut attempt = request.clone();
            let credentials = self.identity.credentials(&self.http)?;
            signature::sign(&mut attempt, &body_hash, &credentials, &self.region, jiff::Timestamp::now());

            // A store may refuse an upload from its headers and close the connection, which loses its answer while the
            // body is being written. Asking first costs a round trip, so only an upload that was cut off does it.
            if was_cut_off && !attempt.body.is_empty() {
                attempt = attempt.with_header("expect", "100-continue");
            }
            let outcome = self.http.send(attempt);
            match &outcome {
                Err(S3Error::Connection { .. }) => was_cut_off = true,
                Err(error) if error.is_expired_key() => self.identity.replace(&credentials, &self.http)?,
                _ => {}
            }
            outcome
        })?;

        // S3 answers a change without a body. A document, such as a proxy's page for signing in, is from somebody else.
        if request.method != Method::GET && !reply.trim_ascii().is_empty() {
            return Err(S3Error::Malformed);
        }
        Ok(reply)
    }
}

pub struct Prefix {
    client: Arc<Client>,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl Prefix {
    pub fn new(bucket: &str, prefix: &str, settings: &S3Settings) -> Result<Self, S3Error> {
        settings.check()?;
        let client = Client {
            bucket: bucket.to_owned(),
            url: settings.bucket_url(bucket)?,
            region: settings.region().to_owned(),
            kms_key_id: settings.kms_key_id.clone(),
            identity: Identity::new(settings)?,
            http: settings.http()?,
        };
        Ok(Prefix { client: Arc::new(client), prefix: prefix.to_owned() })
    }

    fn request(&self, method: Method, name: &str) -> Request<'static> {
        self.client.request(method, &format!("{}{name}", self.prefix))
    }

    fn upload<'a>(&self, name: &str, body: &'a [u8]) -> Request<'a> {
        // The store checks an upload by this header. A bucket with Object Lock takes none without it.
        let mut request =
            self.request(Method::PUT, name).with_header("content-md5", &STANDARD.encode(Md5::digest(body)));
        if let Some(key) = &self.client.kms_key_id {
            request = request
                .with_header("x-amz-server-side-encryption", "aws:kms")
                .with_header("x-amz-server-side-encryption-aws-kms-key-id", key);
        }
        Request { body, needs_etag: true, ..request }
    }

    /// S3 confirms an upload with an ETag. A proxy may strip that header, so without it the object is read back.
    fn send_upload(&self, name: &str, request: &Request<'_>) -> Result<()> {
        let outcome = self.send(name, request).map(drop);
        let is_unconfirmed = matches!(outcome, Err(Error::Bucket { cause: S3Error::Unconfirmed, .. }));
        if is_unconfirmed && self.get(name)?.as_deref() == Some(request.body) { Ok(()) } else { outcome }
    }

    fn send(&self, name: &str, request: &Request<'_>) -> Result<Vec<u8>> {
        self.client.send(request).map_err(|cause| Error::Bucket { path: self.address().join(name), cause })
    }

    /// Lists one page. Only the lack of a token ends a listing, since S3 may return short and even empty pages.
    fn list_page(&self, token: Option<&str>, option: (&str, &str)) -> Result<xml::Keys> {
        let mut query = vec![("encoding-type", "url"), ("list-type", "2"), ("prefix", self.prefix.as_str()), option];
        query.extend(token.map(|token| ("continuation-token", token)));
        let mut request = self.client.request(Method::GET, "");
        request.url.set_query(Some(&signature::canonical_query(query)));

        let keys = self.client.send(&request).and_then(|body| {
            let advances = |keys: &xml::Keys| token.is_none() || keys.next.as_deref() != token;
            xml::keys(&body).filter(advances).ok_or(S3Error::Malformed)
        });
        keys.map_err(|cause| Error::Bucket { path: self.address(), cause })
    }

    fn names(&self, keys: &[String]) -> Vec<String> {
        let names = keys.iter().filter_map(|key| key.strip_prefix(&self.prefix));
        names.map(|name| name.trim_end_matches('/').to_owned()).filter(|name| is_segment(name)).collect()
    }
}

/// Tells a missing object from other errors, such as a missing bucket, which has the same status.
fn if_present(reply: Result<Vec<u8>>) -> Result<Option<Vec<u8>>> {
    match reply {
        Err(Error::Bucket { cause: S3Error::Refused { code, .. }, .. }) if code == "NoSuchKey" => Ok(None),
        reply => reply.map(Some),
    }
}

impl Store for Prefix {
    fn address(&self) -> PathBuf {
        Address::Bucket { bucket: self.client.bucket.clone(), prefix: self.prefix.clone() }.to_path()
    }

    fn directory(&self) -> Option<&Path> {
        None
    }

    fn folder(&self, name: &str) -> Arc<dyn Store> {
        Arc::new(Prefix { client: Arc::clone(&self.client), prefix: format!("{}{name}/", self.prefix) })
    }

    fn prepare(&self) -> Result<bool> {
        let mut token: Option<String> = None;
        loop {
            let keys = self.list_page(token.as_deref(), ("max-keys", "2"))?;
            // A web console makes a folder as an empty object that is named like the prefix.
            let is_empty = keys.objects.iter().all(|key| *key == self.prefix);
            token = keys.next;
            if !is_empty || token.is_none() {
                return Ok(is_empty);
            }
        }
    }

    fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        self.send_upload(name, &self.upload(name, content))
    }

    fn put_new(&self, name: &str, content: &[u8]) -> Result<bool> {
        let is_own = || self.get(name).map(|stored| stored.as_deref() == Some(content));
        match self.send_upload(name, &self.upload(name, content).with_header("if-none-match", "*")) {
            // The object may be from an earlier attempt of this call, whose reply was lost.
            Err(Error::Bucket { cause: S3Error::Refused { status, code, .. }, .. })
                if status == 412 || code == "PreconditionFailed" =>
            {
                is_own()
            }
            // Backblaze B2 has no conditional writes. A rival that has also found no object uploads its own during the
            // pause, so both read the same winner afterwards. This is Fischer's mutual exclusion.
            Err(Error::Bucket { cause: S3Error::Refused { status, code, .. }, .. })
                if status == 501 || code == "NotImplemented" =>
            {
                if self.get(name)?.is_some() {
                    return Ok(false);
                }
                self.put(name, content)?;
                std::thread::sleep(RIVAL_PAUSE);
                is_own()
            }
            reply => reply.map(|()| true),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if_present(self.send(name, &self.request(Method::GET, name)))
    }

    fn get_up_to(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        match self.send(name, &Request { max_bytes: max_bytes as u64, ..self.request(Method::GET, name) }) {
            Err(Error::Bucket { cause: S3Error::TooLarge(_), .. }) => Ok(None),
            reply => if_present(reply),
        }
    }

    fn delete(&self, name: &str) -> Result<()> {
        if_present(self.send(name, &self.request(Method::DELETE, name))).map(drop)
    }

    fn list(&self, each: &mut dyn FnMut(Listing) -> Result<()>) -> Result<()> {
        let mut token: Option<String> = None;
        loop {
            let keys = self.list_page(token.as_deref(), ("delimiter", "/"))?;
            each(Listing { objects: self.names(&keys.objects), folders: self.names(&keys.prefixes) })?;
            token = keys.next;
            if token.is_none() {
                return Ok(());
            }
        }
    }
}

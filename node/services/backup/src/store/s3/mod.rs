//! A prefix of an S3 bucket as a store. It uses PutObject, GetObject, DeleteObject and ListObjectsV2.
//!
//! The signature is part of a request's URL, and lets anybody repeat the request. No error or log line may show a URL.

mod credentials;
mod error;
mod http;
mod settings;
#[cfg(test)]
mod tests;
mod xml;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Method};

use self::credentials::Identity;
pub use self::error::S3Error;
use self::http::Http;
pub use self::settings::S3Settings;
use super::address::is_segment;
use super::{Address, Listing, Store};
use crate::{Error, Result};

/// A request is sent as soon as it is signed. This is the difference between clocks that S3 tolerates.
const SIGNATURE_SECONDS: u64 = 900;

/// Query parameters or headers. The signature needs them sorted by name.
type Pairs<'a> = &'a [(&'a str, &'a str)];

struct Client {
    bucket: Bucket,
    identity: Identity,
    http: Http,
}

impl Client {
    fn send(
        &self,
        method: Method,
        key: &str,
        query: Pairs<'_>,
        headers: Pairs<'_>,
        body: &[u8],
        max_bytes: u64,
    ) -> Result<Vec<u8>, S3Error> {
        debug_assert!(query.is_sorted() && headers.is_sorted());
        http::retry(|| {
            let credentials = self.identity.credentials(&self.http)?;
            let url = rusty_s3::signing::sign(
                &jiff::Timestamp::now(),
                method,
                self.bucket.object_url(key),
                credentials.key(),
                credentials.secret(),
                credentials.token(),
                self.bucket.region(),
                SIGNATURE_SECONDS,
                query.iter().copied(),
                headers.iter().copied(),
            );
            self.http.send(method, &url, headers, body, max_bytes)
        })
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
        let client =
            Client { bucket: settings.bucket(bucket)?, identity: Identity::new(settings)?, http: Http::new(settings)? };
        Ok(Prefix { client: Arc::new(client), prefix: prefix.to_owned() })
    }

    fn send(&self, method: Method, name: &str, headers: Pairs<'_>, body: &[u8]) -> Result<Vec<u8>> {
        let reply =
            self.client.send(method, &format!("{}{name}", self.prefix), &[], headers, body, http::MAX_BODY_BYTES);
        reply.map_err(|cause| Error::Bucket { path: self.address().join(name), cause })
    }

    /// Lists one page. Only the lack of a token ends a listing, since S3 may return short and even empty pages.
    fn list_page(&self, token: Option<&str>, option: (&str, &str)) -> Result<xml::Keys> {
        let mut query = vec![("encoding-type", "url"), ("list-type", "2"), ("prefix", self.prefix.as_str()), option];
        query.extend(token.map(|token| ("continuation-token", token)));
        query.sort_unstable();

        let keys = self.client.send(Method::Get, "", &query, &[], &[], http::MAX_BODY_BYTES).and_then(|body| {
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

/// The header by which the store checks an upload. A bucket with Object Lock takes none without it.
fn content_md5(content: &[u8]) -> String {
    STANDARD.encode(Md5::digest(content))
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
        Address::Bucket { bucket: self.client.bucket.name().to_owned(), prefix: self.prefix.clone() }.to_path()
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
        self.send(Method::Put, name, &[("content-md5", &content_md5(content))], content).map(drop)
    }

    fn put_new(&self, name: &str, content: &[u8]) -> Result<bool> {
        match self.send(Method::Put, name, &[("content-md5", &content_md5(content)), ("if-none-match", "*")], content) {
            // The object may be from an earlier attempt of this call, whose reply was lost.
            Err(Error::Bucket { cause: S3Error::Refused { status: 412, .. }, .. }) => {
                Ok(self.get(name)?.is_some_and(|stored| stored == content))
            }
            reply => reply.map(|_| true),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if_present(self.send(Method::Get, name, &[], &[]))
    }

    fn get_up_to(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        match self.client.send(Method::Get, &format!("{}{name}", self.prefix), &[], &[], &[], max_bytes as u64) {
            Err(S3Error::TooLarge(_)) => Ok(None),
            reply => if_present(reply.map_err(|cause| Error::Bucket { path: self.address().join(name), cause })),
        }
    }

    fn delete(&self, name: &str) -> Result<()> {
        if_present(self.send(Method::Delete, name, &[], &[])).map(drop)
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

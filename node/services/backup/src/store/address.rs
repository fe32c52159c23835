//! The name of a store, as an operator writes it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::s3::{Prefix, S3Settings};
use super::{Directory, Store};
use crate::{Error, Result};

/// A directory, or `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A path on this machine.
    Directory(PathBuf),
    /// A part of a bucket.
    Bucket {
        /// The bucket's name.
        bucket: String,
        /// Empty, or ends with a slash.
        prefix: String,
    },
}

impl Address {
    /// Takes everything as a directory that does not begin with `s3://`.
    pub fn parse(path: &Path) -> Result<Self> {
        let url = path.to_str().and_then(|text| text.split_once("://"));
        let Some((_, rest)) = url.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3")) else {
            return Ok(Address::Directory(path.to_owned()));
        };

        let mut parts = rest.trim_end_matches('/').split('/');
        let is_valid = parts.clone().all(is_segment);
        let bucket = parts.next().unwrap_or_default().to_owned();
        if !is_valid || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err(Error::InvalidAddress);
        }
        Ok(Address::Bucket { bucket, prefix: parts.flat_map(|part| [part, "/"]).collect() })
    }

    /// The address in its usual spelling.
    pub fn to_path(&self) -> PathBuf {
        match self {
            Address::Directory(path) => path.clone(),
            Address::Bucket { bucket, prefix } => format!("s3://{bucket}/{prefix}").trim_end_matches('/').into(),
        }
    }

    /// Sends no request yet. `settings` is called only for a bucket.
    pub(crate) fn open(&self, settings: impl FnOnce() -> Result<S3Settings>) -> Result<Arc<dyn Store>> {
        match self {
            Address::Directory(path) => Ok(Directory::at(path)),
            Address::Bucket { bucket, prefix } => {
                let settings = settings()?.or_variables(&|name| std::env::var(name).ok());
                let opened = Prefix::new(bucket, prefix, &settings);
                Ok(Arc::new(opened.map_err(|cause| Error::Bucket { path: self.to_path(), cause })?))
            }
        }
    }
}

/// Whether a name stays one part of a URL's path. Dots would be resolved, and lead to other objects.
pub(super) fn is_segment(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains('/')
}

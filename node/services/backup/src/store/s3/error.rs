//! What a request to S3 or to its token service can fail with.

use std::io;
use std::path::PathBuf;

/// The codes for which AWS documents a retry, whatever the status that they come with.
const RETRIED_CODES: [&str; 9] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
];

/// The codes with which a store refuses a temporary key that a new one would cure.
const EXPIRED_CODES: [&str; 3] = ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"];

/// The codes with which MinIO and Ceph refuse an upload beyond a quota. A full disk has the status 507.
pub const QUOTA_CODES: [&str; 2] = ["QuotaExceeded", "XMinioAdminBucketQuotaExceeded"];

/// Why a bucket cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum S3Error {
    #[error("the store answered {status} {code}: {message}")]
    Refused { status: u16, code: String, message: String },
    #[error("the store is full, so make room or lower backup.keep: it answered {status} {code}: {message}")]
    Full { status: u16, code: String, message: String },
    #[error("the bucket is in the region {region}: set backup.s3.region or AWS_REGION")]
    OtherRegion { region: String },
    #[error("the connection to {server} failed: {cause}")]
    Connection { server: String, cause: Box<ureq::Error> },
    #[error("the reply has more than {0} bytes")]
    TooLarge(u64),
    #[error("the upload was answered without an ETag, and the store does not have it: check the endpoint")]
    Unconfirmed,
    #[error("the reply is not one of S3: check the endpoint")]
    Malformed,
    #[error(
        "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a web identity, their keys \
         under backup.s3, or backup.s3.instance_role"
    )]
    NoCredentials,
    #[error("{0} and {1} must be set together")]
    Unpaired(&'static str, &'static str),
    #[error("an endpoint must be an http:// or https:// URL without a user or a query")]
    InvalidEndpoint,
    #[error("the request cannot be sent: a credential has a control character, or the address is too long")]
    Unsendable,
    #[error("virtual-hosted addresses need an endpoint with a host name, and a bucket whose name can be part of one")]
    NoVirtualHost,
    #[error("a proxy has the form http://[USER:PASSWORD@]HOST:PORT")]
    InvalidProxy,
    #[error("a region has only letters, digits, '-' and '_'")]
    InvalidRegion,
    #[error("instance_role excludes an access key and role_arn")]
    TwoIdentities,
    #[error("AWS_CONTAINER_CREDENTIALS_FULL_URI must be an https:// URL, or name loopback or the agent of ECS or EKS")]
    InvalidContainerUri,
    #[error("it answered {status} {code}: {message}")]
    RoleRefused { status: u16, code: String, message: String },
    #[error("its reply has no key")]
    NoKey,
    #[error("the instance has no role")]
    NoInstanceRole,
    #[error("failed to read the identity token {path}: {cause}")]
    Token { path: PathBuf, cause: io::Error },
    #[error("failed to assume the role at {service}: {cause}")]
    Role { service: &'static str, cause: Box<S3Error> },
    #[error("failed to load the certificate authorities: {0}")]
    Tls(Box<dyn std::error::Error + Send + Sync>),
}

impl S3Error {
    /// Whether the store has refused the key as expired.
    pub(super) fn is_expired_key(&self) -> bool {
        matches!(self, S3Error::Refused { code, .. } if EXPIRED_CODES.contains(&code.as_str()))
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            S3Error::Refused { status, code, .. } | S3Error::RoleRefused { status, code, .. } => {
                matches!(status, 408 | 429 | 500 | 502..=504) || RETRIED_CODES.contains(&code.as_str())
            }
            S3Error::Connection { .. } => true,
            S3Error::Role { cause, .. } => cause.is_transient(),
            _ => false,
        }
    }
}

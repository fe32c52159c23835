//! How to reach a bucket: the keys `backup.s3.*`, and the variables that stand in for them.

use std::fmt;

use url::Url;
use warren_net::{TlsConnector, TlsError, TlsOptions};

use super::S3Error;
use super::http::{Http, STALL_TIMEOUT};
use super::role::ContainerVariables;

const DEFAULT_REGION: &str = "us-east-1";

/// Where a request names its bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AddressingStyle {
    /// In the host name at AWS, and in the path at other endpoints.
    #[default]
    Auto,
    /// In the path.
    Path,
    /// In the host name.
    Virtual,
}

/// The endpoint and the credentials for S3.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct S3Settings {
    /// The URL of a store other than AWS.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// Where a request names its bucket.
    pub addressing_style: AddressingStyle,
    /// The URL of a forward proxy, for the store and the token service.
    pub proxy: Option<String>,
    /// The KMS key with which the store encrypts each object.
    pub kms_key_id: Option<String>,
    /// A file with the authorities to trust instead of the system's.
    pub cacertfile: Option<String>,
    /// The public half of an access key.
    pub access_key_id: Option<String>,
    /// Its secret half.
    pub secret_access_key: Option<String>,
    /// The token of a temporary access key.
    pub session_token: Option<String>,
    /// The role to assume with a web identity.
    pub role_arn: Option<String>,
    /// The file with that identity's token.
    pub web_identity_token_file: Option<String>,
    /// The URL of a token service other than that of AWS.
    pub sts_endpoint: Option<String>,
    /// Whether to use the EC2 instance's role. No variable sets this, and without it the metadata service is not asked.
    pub instance_role: bool,
    /// The URL of that service, if it is not the usual one.
    pub(super) metadata_endpoint: Option<String>,
    /// The credentials of last resort.
    pub(super) container: ContainerVariables,
}

impl fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Settings").field("region", &self.region).finish_non_exhaustive()
    }
}

impl S3Settings {
    /// Fills what is not set from the environment variables of AWS's tools.
    pub(crate) fn or_variables(mut self, variable: &dyn Fn(&str) -> Option<String>) -> Self {
        // A secret that was made from a file often ends with a line break.
        let get = |name: &str| variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        self.endpoint = self.endpoint.or(get("AWS_ENDPOINT_URL_S3")).or(get("AWS_ENDPOINT_URL"));
        self.sts_endpoint = self.sts_endpoint.or(get("AWS_ENDPOINT_URL_STS")).or(get("AWS_ENDPOINT_URL"));
        self.region = self.region.or(get("AWS_REGION")).or(get("AWS_DEFAULT_REGION"));
        self.cacertfile = self.cacertfile.or(get("AWS_CA_BUNDLE"));

        // Credentials come whole from the first source that has any.
        if self.instance_role {
            self.metadata_endpoint = get("AWS_EC2_METADATA_SERVICE_ENDPOINT");
            return self;
        }
        if self.access_key_id.is_none() && self.role_arn.is_none() {
            self.access_key_id = get("AWS_ACCESS_KEY_ID");
            self.secret_access_key = get("AWS_SECRET_ACCESS_KEY");
            self.session_token = get("AWS_SESSION_TOKEN");
        }
        if self.access_key_id.is_none() && self.role_arn.is_none() {
            self.role_arn = get("AWS_ROLE_ARN");
            self.web_identity_token_file = get("AWS_WEB_IDENTITY_TOKEN_FILE");
        }
        self.container = ContainerVariables {
            relative_uri: get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
            full_uri: get("AWS_CONTAINER_CREDENTIALS_FULL_URI"),
            token: get("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
            token_file: get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        };
        self
    }

    /// Checks the form of what is set. It sends no request.
    pub fn check(&self) -> Result<(), S3Error> {
        if self.access_key_id.is_some() != self.secret_access_key.is_some() {
            return Err(S3Error::Unpaired("the access key id", "the secret access key"));
        }
        if self.role_arn.is_some() != self.web_identity_token_file.is_some() {
            return Err(S3Error::Unpaired("the role", "the web identity token file"));
        }
        if self.instance_role && (self.access_key_id.is_some() || self.role_arn.is_some()) {
            return Err(S3Error::TwoIdentities);
        }
        if !self.region().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err(S3Error::InvalidRegion);
        }
        if self.addressing_style == AddressingStyle::Virtual
            && self.url_of("s3", self.endpoint.as_deref())?.domain().is_none()
        {
            return Err(S3Error::NoVirtualHost);
        }
        self.forward_proxy()?;
        self.endpoint.iter().chain(&self.sts_endpoint).try_for_each(|endpoint| parse_endpoint(endpoint).map(drop))
    }

    /// The URL to which an object's key is appended.
    pub(super) fn bucket_url(&self, name: &str) -> Result<Url, S3Error> {
        let mut url = self.url_of("s3", self.endpoint.as_deref())?;
        let base = url.path().strip_suffix('/').unwrap_or(url.path()).to_owned();

        // AWS's certificates do not cover a bucket's host name if the bucket has a dot.
        let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let is_in_path = match self.addressing_style {
            AddressingStyle::Auto => self.endpoint.is_some() || !is_label,
            AddressingStyle::Path => true,
            AddressingStyle::Virtual => false,
        };
        if is_in_path {
            url.set_path(&format!("{base}/{name}/"));
            return Ok(url);
        }

        let host = format!("{name}.{}", url.host_str().unwrap_or_default());
        // A name with capitals would become that of another bucket.
        if url.set_host(Some(&host)).is_err() || url.host_str() != Some(host.as_str()) {
            return Err(S3Error::NoVirtualHost);
        }
        url.set_path(&format!("{base}/"));
        Ok(url)
    }

    /// The client for the store and the token service.
    pub(super) fn http(&self) -> Result<Http, S3Error> {
        let tls = self.needs_tls().then(|| self.connector()).transpose()?;
        Ok(Http::new(tls, self.forward_proxy()?, STALL_TIMEOUT))
    }

    fn forward_proxy(&self) -> Result<Option<ureq::Proxy>, S3Error> {
        self.proxy.as_deref().map(|text| warren_net::forward_proxy(text).ok_or(S3Error::InvalidProxy)).transpose()
    }

    pub(super) fn connector(&self) -> Result<TlsConnector, S3Error> {
        let failed = |error: TlsError| S3Error::Tls(error.into());
        let mut options = TlsOptions::default();
        if let Some(path) = &self.cacertfile {
            let _ = options.set("cacertfile", path).map_err(failed)?;
        }
        TlsConnector::new(&options).map_err(failed)
    }

    pub(super) fn token_service(&self) -> Result<Url, S3Error> {
        self.url_of("sts", self.sts_endpoint.as_deref())
    }

    fn needs_tls(&self) -> bool {
        let is_secure = |endpoint: &Option<String>| endpoint.as_ref().is_none_or(|url| !url.starts_with("http://"));
        is_secure(&self.endpoint) || (self.role_arn.is_some() && is_secure(&self.sts_endpoint))
    }

    fn url_of(&self, service: &str, custom: Option<&str>) -> Result<Url, S3Error> {
        let region = self.region();
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        parse_endpoint(custom.unwrap_or(&format!("https://{service}.{region}.{domain}")))
    }

    pub(super) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }
}

pub(super) fn parse_endpoint(text: &str) -> Result<Url, S3Error> {
    let is_valid = |url: &Url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']);
    Url::parse(text).ok().filter(is_valid).ok_or(S3Error::InvalidEndpoint)
}

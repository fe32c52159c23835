//! Warren's HTTP API as a target.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::TargetError::{self, Rejected, Unavailable};
use crate::error::{Error, Result};
use crate::http::{Api, Flags};
use crate::{Kind, Target, TargetOptions};

const FLAGS: Flags = Flags { url: "--to", password_file: "--to-password-file", ca_file: "--to-ca-file" };

pub struct HttpTarget {
    api: Api,
    verified: bool,
}

impl From<Api> for HttpTarget {
    fn from(api: Api) -> Self {
        HttpTarget { api, verified: false }
    }
}

impl HttpTarget {
    /// `None` unless `--to` is a URL.
    pub fn new(options: &TargetOptions) -> Result<Option<Self>> {
        let password_file = options.to_password_file.as_deref();
        let ca_file = options.to_ca_file.as_deref();
        match options.url() {
            None if password_file.or(ca_file).is_some() => {
                Err(Error::usage("--to", "must be a URL with --to-password-file or --to-ca-file"))
            }
            None => Ok(None),
            Some(_) if options.address.is_some() || options.data_dir.is_some() || options.cookie_file.is_some() => {
                Err(Error::usage("--to", "must be a node name with --address, --data-dir or --cookie-file"))
            }
            Some(url) => Ok(Some(HttpTarget {
                api: Api::new(&FLAGS, url, password_file, ca_file, options.timeout)?,
                verified: false,
            })),
        }
    }

    /// The response's body; `None` for 404.
    fn call(&self, method: &str, resource: &str, body: &str) -> Result<Option<Vec<u8>>, TargetError> {
        let url = &self.api.url;
        let (status, body) =
            self.api.send(method, resource, body).map_err(|error| Unavailable(format!("{url}: {error}")))?;
        let reason = || json(&body)["reason"].as_str().unwrap_or_default().to_owned();
        match status {
            200..=299 => Ok(Some(body)),
            404 => Ok(None),
            400 | 405 | 409 | 412 => {
                Err(Rejected(reason().trim_start_matches("Failed to import definitions: ").to_owned()))
            }
            401 if json(&body)["error"] == "not_authorised" && self.verified && method != "GET" => {
                Err(Rejected(reason()))
            }
            _ => Err(Unavailable(format!("{url} answered HTTP {status}: {}", reason()))),
        }
    }

    fn require(&self, method: &str, resource: &str, body: &str) -> Result<Vec<u8>, TargetError> {
        self.call(method, resource, body)?.ok_or_else(|| Unavailable(format!("{} answered HTTP 404", self.api.url)))
    }
}

impl Target for HttpTarget {
    fn export(&mut self) -> Result<String, TargetError> {
        // Check that the target is Warren, so that swapping `--from` and `--to` cannot write to the production broker.
        if !self.verified && json(&self.require("GET", "overview", "")?)["product_name"] != "Warren" {
            return Err(Unavailable(format!("{} is not a Warren node", self.api.url)));
        }
        self.verified = true;
        String::from_utf8(self.require("GET", "definitions", "")?).map_err(|error| Unavailable(error.to_string()))
    }

    fn import(&mut self, document: &str, _via: Option<&str>) -> Result<Vec<String>, TargetError> {
        let summary = json(&self.require("POST", "definitions?summary=true&allow_skips=true", document)?);
        Ok(serde_json::from_value(summary["notices"].clone()).unwrap_or_default())
    }

    fn delete(&mut self, kind: Kind, identity: &Value) -> Result<(), TargetError> {
        let [vhost, name, user, exchange, component] = ["vhost", "name", "user", "exchange", "component"]
            .map(|field| utf8_percent_encode(identity[field].as_str().unwrap_or_default(), NON_ALPHANUMERIC));
        let (method, resource) = match kind {
            Kind::User => ("DELETE", format!("users/{name}")),
            Kind::Permission => ("DELETE", format!("permissions/{vhost}/{user}")),
            // The last slash keeps an empty name from meaning all exchanges.
            Kind::TopicPermission => ("DELETE", format!("topic-permissions/{vhost}/{user}/{exchange}/")),
            Kind::GlobalParameter => ("DELETE", format!("global-parameters/{name}")),
            Kind::Policy => ("DELETE", format!("policies/{vhost}/{name}")),
            Kind::Parameter => ("DELETE", format!("parameters/{component}/{vhost}/{name}")),
            Kind::Vhost => ("POST", format!("prune/{name}/vhost")),
            Kind::Exchange => ("POST", format!("prune/{vhost}/exchange")),
            Kind::Queue => ("POST", format!("prune/{vhost}/queue")),
            Kind::Binding => ("POST", format!("prune/{vhost}/binding")),
        };
        self.call(method, &resource, &if method == "POST" { identity.to_string() } else { String::new() }).map(drop)
    }
}

fn json(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

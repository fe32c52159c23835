//! A client of the management API, and RabbitMQ's as a source. Credentials are split from the URL first, so no message
//! can have them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::Value;
use warren_net::{TlsConnector, TlsOptions};

use crate::definitions::{Definitions, Key, Kind, document, normalize};
use crate::error::{Error, Result};
use crate::file;
use crate::report::Report;

/// Limit on a response: about three million bindings.
const MAX_RESPONSE_BYTES: u64 = 512 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

// Not `Debug`: it holds a password.
#[derive(clap::Args)]
#[command(next_help_heading = "Source")]
pub struct SourceOptions {
    /// The management API, such as `https://USER:PASSWORD@HOST:15671`
    #[arg(long, value_name = "URL")]
    from: String,
    /// Reads the password from a file, which keeps it out of the process list
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Trusts these PEM certificates instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

/// The options that a connection's settings came from, for error messages.
pub struct Flags {
    pub url: &'static str,
    pub password_file: &'static str,
    pub ca_file: &'static str,
}

#[derive(Clone)]
pub struct Api {
    /// Without credentials.
    pub url: String,
    authorization: String,
    agent: ureq::Agent,
}

impl Api {
    pub fn source(options: &SourceOptions, timeout: Duration) -> Result<Self> {
        let flags = Flags { url: "--from", password_file: "--password-file", ca_file: "--ca-file" };
        Self::new(&flags, &options.from, options.password_file.as_deref(), options.ca_file.as_deref(), timeout)
    }

    pub fn new(
        flags: &Flags,
        url: &str,
        password_file: Option<&Path>,
        ca_file: Option<&Path>,
        timeout: Duration,
    ) -> Result<Self> {
        let invalid = || Error::usage(flags.url, "expected http[s]://USER[:PASSWORD]@HOST[:PORT][/PREFIX]");
        let Some((scheme @ ("http" | "https"), rest)) = url.split_once("://") else { return Err(invalid()) };
        // Split at the last `@`, so that no part of an unescaped password is taken for the host or path.
        let (credentials, address) = rest.rsplit_once('@').ok_or_else(invalid)?;
        let address = address.trim_end_matches('/').trim_end_matches("/api/definitions").trim_end_matches("/api");
        let url = format!("{scheme}://{address}");
        let uri = url.parse::<ureq::http::Uri>().map_err(|_| invalid())?;
        let valid_port = uri.authority().is_some_and(|at| at.port().is_some() || at.as_str() == at.host());
        if !valid_port || address.contains(['?', '#']) {
            return Err(invalid());
        }
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .http_status_as_error(false)
            // Use no redirects and no proxy, so that the credentials go only to the named host.
            .max_redirects(0)
            .proxy(None);
        let tls = match (scheme, ca_file) {
            ("https", ca_file) => Some(tls(flags, ca_file)?),
            (_, Some(_)) => return Err(Error::usage(flags.ca_file, "needs an https URL")),
            (_, None) => None,
        };
        let authorization = authorization(flags, credentials, password_file)?;
        Ok(Api { url, authorization, agent: warren_net::http_agent(config, tls) })
    }

    /// The host that it talks to, as in a URI.
    pub fn host(&self) -> String {
        self.url.parse::<ureq::http::Uri>().ok().and_then(|uri| uri.host().map(str::to_owned)).unwrap_or_default()
    }

    /// `USER:PASSWORD`, as in a URI.
    pub fn credentials(&self) -> String {
        let pair = STANDARD.decode(self.authorization.trim_start_matches("Basic ")).unwrap_or_default();
        let parts = pair.splitn(2, |byte| *byte == b':').map(|part| percent_encode(part, NON_ALPHANUMERIC).to_string());
        parts.collect::<Vec<_>>().join(":")
    }

    pub fn fetch(&self, report: &mut Report) -> Result<Definitions> {
        let exported = self.get("definitions")?;
        let mut definitions = document::parse(&exported, &self.url)?;
        report.origin = document::origin(&exported);
        let has_quorum_queues =
            definitions.iter().any(|(key, body)| key.kind == Kind::Queue && body["type"] == "quorum");
        if has_quorum_queues && document::has_fair_priorities(&exported) {
            report.recommendations.insert(
                "set quorum_queue.default_priority_mode = fair on the target's nodes, so that quorum queues keep \
                 delivering two high-priority messages for each normal one",
            );
        }
        if document::has_older_rules(&exported) {
            report.recommendations.insert(
                "set rabbitmq_compatibility = 4.2 on the target's nodes, so that basic.nack, basic.qos and consumer \
                 timeouts work as the source's clients expect",
            );
        }

        // Some versions export only the names of virtual hosts, which would lose their default queue types.
        if definitions.iter().any(|(key, body)| key.kind == Kind::Vhost && *body == serde_json::json!({})) {
            let vhosts: Vec<Value> = serde_json::from_slice(&self.get("vhosts")?).map_err(|error| Error::Document {
                origin: self.url.clone(),
                line: error.line(),
                column: error.column(),
            })?;
            for vhost in vhosts {
                definitions.entry(Key::of(Kind::Vhost, &vhost)).and_modify(|body| *body = normalize::vhost(&vhost));
            }
        }
        Ok(definitions)
    }

    /// Sends a request and returns the response's status and body.
    pub fn send(&self, method: &str, resource: &str, body: &str) -> Result<(u16, Vec<u8>), ureq::Error> {
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("{}/api/{resource}", self.url))
            .header("Authorization", &self.authorization);
        let mut response = match body {
            "" => self.agent.run(request.body(())?)?,
            _ => self.agent.run(request.header("Content-Type", "application/json").body(body)?)?,
        };
        Ok((response.status().as_u16(), response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?))
    }

    fn get(&self, resource: &str) -> Result<Vec<u8>> {
        let url = format!("{}/api/{resource}", self.url);
        let failed = |reason: String| Error::Fetch { url: url.clone(), reason };
        let request = self.agent.get(&url).header("Authorization", &self.authorization);
        let mut response = request.call().map_err(|error| failed(error.to_string()))?;
        match response.status().as_u16() {
            200 => {
                let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES);
                body.read_to_vec().map_err(|error| failed(error.to_string()))
            }
            status @ (401 | 403) => Err(Error::Unauthorized { url: self.url.clone(), status }),
            status @ 300..=399 => Err(failed(format!("HTTP {status}; redirects are not followed"))),
            _ => Err(failed(format!("HTTP {}", response.status()))),
        }
    }
}

fn authorization(flags: &Flags, credentials: &str, password_file: Option<&Path>) -> Result<String> {
    let mut pair: Vec<u8> = percent_decode_str(credentials).collect();
    match (credentials.contains(':'), password_file) {
        (true, None) => {}
        (false, Some(path)) => {
            pair.push(b':');
            pair.extend(file::read(path, file::SMALL)?.into_iter().take_while(|byte| !b"\r\n".contains(byte)));
        }
        _ => {
            return Err(Error::usage(
                flags.url,
                format!("give the password either in the URL or with {}", flags.password_file),
            ));
        }
    }
    Ok(format!("Basic {}", STANDARD.encode(pair)))
}

fn tls(flags: &Flags, ca_file: Option<&Path>) -> Result<TlsConnector> {
    TlsConnector::new(&TlsOptions::trusting(ca_file.map(Path::to_owned)))
        .map_err(|error| Error::usage(flags.ca_file, error.to_string()))
}

//! `amqp://user:password@host:port/vhost`, or `amqps://...?cacertfile=PATH` with TLS options in the query.

use std::cell::Cell;

use percent_encoding::percent_decode_str;
use url::{ParseError, SyntaxViolation, Url};
use warren_net::{Applied, TlsConnector, TlsOptions};

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 5672;
const DEFAULT_TLS_PORT: u16 = 5671;

/// Where to connect and as whom.
#[derive(Clone, Debug)]
pub struct Uri {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
    /// User.
    pub user: String,
    /// Password.
    pub password: String,
    /// Virtual host.
    pub vhost: String,
    /// Set for `amqps`.
    pub tls: Option<Tls>,
}

/// The TLS settings of an `amqps` URI.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The certificates.
    pub connector: TlsConnector,
    /// The name that the broker's certificate must have.
    pub server_name: String,
}

impl Tls {
    fn from_query(query: &str, host: &str) -> Result<Self, String> {
        let (mut options, mut server_name) = (TlsOptions::default(), host.to_owned());
        for (key, value) in url::form_urlencoded::parse(query.as_bytes()) {
            if key == "server_name_indication" {
                server_name = value.into_owned();
            } else if let Applied::NoEffect(why) =
                options.set(&key, &value).map_err(|error| format!("{key}: {error}"))?
            {
                return Err(format!("{key}: {why}"));
            }
        }
        Ok(Tls { connector: TlsConnector::new(&options).map_err(|error| error.to_string())?, server_name })
    }
}

impl Uri {
    /// Parses a URI by the rules of the AMQP URI specification: parts may be left out, and are percent-encoded.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut uri = Self::from_text(text).ok_or("expected amqp://user:password@host:port/vhost")?;
        if text.starts_with("amqps:") {
            uri.tls = Some(Tls::from_query(text.split_once('?').map_or("", |(_, query)| query), &uri.host)?);
        }
        Ok(uri)
    }

    fn from_text(text: &str) -> Option<Self> {
        let schemes = [("amqp://", DEFAULT_PORT), ("amqps://", DEFAULT_TLS_PORT)];
        let (scheme, default_port) = schemes.into_iter().find(|(scheme, _)| text.starts_with(scheme))?;
        let authority = text[scheme.len()..].split(['/', '?', '#']).next()?;
        let bad_escape = Cell::new(false);
        let note = |violation| bad_escape.set(bad_escape.get() || violation == SyntaxViolation::PercentDecode);
        let parser = Url::options().syntax_violation_callback(Some(&note));
        let url = match parser.parse(text) {
            // Unlike a URL, an AMQP URI may have credentials or a port without a host.
            Err(ParseError::EmptyHost) => {
                let (before, after) = text.split_at(scheme.len() + authority.rfind('@').map_or(0, |at| at + 1));
                parser.parse(&format!("{before}{DEFAULT_HOST}{after}"))
            }
            parsed => parsed,
        };
        let url = url.ok().filter(|_| !bad_escape.get())?;
        let (user, password) = if authority.contains('@') {
            (url.username(), url.password().unwrap_or_default())
        } else {
            ("guest", "guest")
        };
        Some(Uri {
            host: url.host_str().unwrap_or(DEFAULT_HOST).trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(default_port),
            tls: None,
            user: decode(user)?,
            password: decode(password)?,
            vhost: decode(url.path().strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("/"))?,
        })
    }
}

fn decode(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_defaults_and_are_decoded() {
        let full = Uri::parse("amqp://u%40x:p%2Fw@host:5673/v%2F1").unwrap();
        assert_eq!((full.user.as_str(), full.password.as_str()), ("u@x", "p/w"));
        assert_eq!((full.host.as_str(), full.port, full.vhost.as_str()), ("host", 5673, "v/1"));
        let bare = Uri::parse("amqp://").unwrap();
        assert_eq!((bare.host.as_str(), bare.port, bare.vhost.as_str()), ("127.0.0.1", 5672, "/"));
        assert_eq!(Uri::parse("amqp://[::1]:5/%2f").unwrap().host, "::1");
        assert_eq!(Uri::parse("amqp://[::1]").unwrap().port, 5672);
        let parsed = |text| format!("{:?}", Uri::parse(text).unwrap());
        assert_eq!(parsed("amqp://:5673"), parsed("amqp://guest:guest@127.0.0.1:5673/"));
        assert_eq!(parsed("amqp://u:p@/v@1"), parsed("amqp://u:p@127.0.0.1/v%401"));
        for wrong in ["http://x", "amqp://h:port", "amqp://%zz@h", "amqps://h?verify=verify_none", "amqps://h?cacert=x"]
        {
            assert!(Uri::parse(wrong).is_err(), "{wrong}");
        }
    }
}

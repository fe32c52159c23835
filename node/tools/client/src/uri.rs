//! `amqp://user:password@host:port/vhost`, or `amqps://...?cacertfile=PATH` with TLS options in the query.

use std::cell::Cell;
use std::time::Duration;
use std::{fmt, io};

use percent_encoding::percent_decode_str;
use url::{ParseError, SyntaxViolation, Url};
use warren_net::{Applied, Socket, TlsConnector, TlsError, TlsOptions};

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 5672;
const DEFAULT_TLS_PORT: u16 = 5671;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces an error about an [ambiguous](Uri::ambiguous) URI, which might quote its host, virtual host or query.
pub const AMBIGUOUS_URI: &str = "the cause is hidden, since it may show part of a password: percent-encode '@', '/', '?' and '#' within each part of the URI";

/// Why a URI cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum UriError {
    /// The text is not an AMQP URI.
    #[error("expected amqp://user:password@host:port/vhost")]
    Malformed,
    /// A query parameter has a value that it does not take.
    #[error("invalid value of the query parameter {key}")]
    InvalidParameter {
        /// The parameter.
        key: String,
    },
    /// A TLS option is unknown, or has a value that it does not take.
    #[error("{key}: {error}")]
    InvalidTlsOption {
        /// The option.
        key: String,
        /// Why it was refused.
        error: TlsError,
    },
    /// A TLS option would have no effect.
    #[error("{key}: {reason}")]
    IneffectiveTlsOption {
        /// The option.
        key: String,
        /// Why it has none.
        reason: &'static str,
    },
    /// The TLS options do not work together, or their files cannot be loaded.
    #[error(transparent)]
    Tls(TlsError),
    /// Replaces a TLS error of an [ambiguous](Uri::ambiguous) URI.
    #[error("{AMBIGUOUS_URI}")]
    Hidden,
}

/// Where to connect and as whom. It is displayed without credentials and query.
#[derive(Clone)]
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
    /// The parts that were written rather than defaulted.
    pub given: Given,
    /// An `@` follows the host, so the address and all after it may be parts of an unescaped password. They are not
    /// displayed.
    pub ambiguous: bool,
    /// Heartbeat timeout in seconds; none or 0 turns heartbeats off.
    pub heartbeat: Option<u16>,
    /// Time limit of each step of connecting.
    pub timeout: Duration,
    /// Upper limit on the frame size; 0 is none.
    pub frame_max: u32,
    /// Upper limit on the number of channels; 0 is none.
    pub channel_max: u16,
    /// SASL mechanisms in order of preference; empty means `PLAIN`.
    pub mechanisms: Vec<&'static str>,
    /// The `hostname` of an AMQP 1.0 `open`, if it does not name a virtual host.
    pub hostname: Option<String>,
    /// Whether the scheme is `amqps`.
    pub secure: bool,
    /// The remaining query parameters.
    pub tls_options: Vec<(String, String)>,
    /// Those options, once their files are loaded.
    pub tls: Option<Tls>,
}

/// Which optional parts a URI has.
#[derive(Clone, Copy, Debug)]
pub struct Given {
    /// A host or a port.
    pub address: bool,
    /// A user.
    pub user: bool,
    /// A virtual host.
    pub vhost: bool,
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
    /// Reads the files that a URI names.
    pub fn load(uri: &Uri) -> Result<Self, UriError> {
        Self::read(uri).map_err(|error| if uri.ambiguous { UriError::Hidden } else { error })
    }

    fn read(uri: &Uri) -> Result<Self, UriError> {
        let mut options = TlsOptions::default();
        let mut server_name = uri.host.clone();
        for (key, value) in &uri.tls_options {
            if key == "server_name_indication" {
                server_name.clone_from(value);
            } else if let Applied::NoEffect(reason) =
                options.set(key, value).map_err(|error| UriError::InvalidTlsOption { key: key.clone(), error })?
            {
                return Err(UriError::IneffectiveTlsOption { key: key.clone(), reason });
            }
        }
        Ok(Tls { connector: TlsConnector::new(&options).map_err(UriError::Tls)?, server_name })
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.secure { "amqps://" } else { "amqp://" })?;
        if self.ambiguous {
            return f.write_str("[hidden]");
        }
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)?;
        } else if self.given.address {
            write!(f, "{}:{}", self.host, self.port)?;
        }
        if self.given.vhost {
            write!(f, "/{}", warren_proto::path::encode_segment(self.vhost.as_bytes()))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Uri").field(&self.user).field(&self.to_string()).finish()
    }
}

impl Uri {
    /// Parses a URI by the rules of the AMQP URI specification: parts may be left out, and are percent-encoded.
    pub fn parse(text: &str) -> Result<Self, UriError> {
        let mut uri = Self::parse_lazy(text)?;
        uri.tls = uri.secure.then(|| Tls::load(&uri)).transpose()?;
        Ok(uri)
    }

    /// Like [`parse`](Self::parse), but certificates are read at each [`dial`](Self::dial).
    pub fn parse_lazy(text: &str) -> Result<Self, UriError> {
        let mut uri = Self::from_text(text).ok_or(UriError::Malformed)?;
        let query = text.split_once('?').map_or("", |(_, query)| query);
        for (key, value) in url::form_urlencoded::parse(query.as_bytes()) {
            uri.set(&key, &value).ok_or_else(|| UriError::InvalidParameter { key: key.to_string() })?;
        }
        Ok(uri)
    }

    fn set(&mut self, key: &str, value: &str) -> Option<()> {
        match key {
            "heartbeat" => self.heartbeat = Some(value.parse().ok()?),
            "connection_timeout" => self.timeout = Duration::from_millis(value.parse::<u32>().ok()?.into()),
            "frame_max" => self.frame_max = value.parse().ok().filter(|size| !(1..4096).contains(size))?,
            "channel_max" => self.channel_max = value.parse().ok()?,
            "auth_mechanism" | "sasl" => self.mechanisms.push(match &*value.to_ascii_lowercase() {
                "plain" | "amqplain" => "PLAIN",
                "external" => "EXTERNAL",
                "anon" | "anonymous" => "ANONYMOUS",
                _ => return None,
            }),
            "hostname" => match value.strip_prefix("vhost:") {
                Some(vhost) => (self.vhost, self.given.vhost) = (vhost.to_owned(), true),
                None => self.hostname = Some(value.to_owned()),
            },
            // RabbitMQ needs this parameter to accept wildcard certificates, which are always accepted here.
            "customize_hostname_check" => (value == "https").then_some(())?,
            _ => self.tls_options.push((key.to_owned(), value.to_owned())),
        }
        Some(())
    }

    /// The preferred mechanism among those offered, and its initial response.
    pub(crate) fn sasl(&self, offered: impl Fn(&str) -> bool) -> io::Result<(&'static str, String)> {
        let wanted = if self.mechanisms.is_empty() { &["PLAIN"] } else { &self.mechanisms[..] };
        match wanted.iter().copied().find(|name| offered(name)) {
            Some("PLAIN") => Ok(("PLAIN", format!("\0{}\0{}", self.user, self.password))),
            Some(other) => Ok((other, String::new())),
            None => Err(io::Error::other(format!("the broker does not offer {}", wanted.join(" or ")))),
        }
    }

    /// Connects, with TLS for `amqps`.
    #[warren_env::boxed]
    pub async fn dial(&self) -> io::Result<Socket> {
        let mut tls = self.tls.clone();
        if self.secure && tls.is_none() {
            let uri = self.clone();
            tls = Some(warren_env::blocking::spawn(move || Tls::load(&uri)).await?.map_err(io::Error::other)?);
        }
        let connect = async {
            let stream = warren_net::tcp::connect((self.host.as_str(), self.port)).await?;
            stream.set_nodelay(true)?;
            let socket = Socket::new(stream)?;
            match tls {
                Some(tls) => tls.connector.connect(socket, &tls.server_name).await.map_err(io::Error::other),
                None => Ok(socket),
            }
        };
        tokio::time::timeout(self.timeout, connect).await?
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
            given: Given {
                address: !authority.is_empty() && !authority.ends_with('@'),
                user: authority.contains('@'),
                vhost: url.path().len() > 1,
            },
            ambiguous: authority.contains(':') && text[scheme.len() + authority.len()..].contains('@'),
            heartbeat: None,
            timeout: DEFAULT_TIMEOUT,
            frame_max: 0,
            channel_max: 0,
            mechanisms: Vec::new(),
            hostname: None,
            secure: scheme == "amqps://",
            tls_options: Vec::new(),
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
    fn credentials_are_never_shown() {
        let uri = Uri::parse_lazy("amqps://u:secret@h/%2f?password=secret&heartbeat=7").unwrap();
        assert_eq!((uri.to_string().as_str(), uri.heartbeat), ("amqps://h:5671/%2F", Some(7)));
        assert!(!format!("{uri:?}").contains("secret"));
        assert_eq!(Uri::parse("amqp://u:secret@/v").unwrap().to_string(), "amqp:///v");
    }

    #[test]
    fn no_part_of_an_unescaped_password_is_shown() {
        for password in ["zz@zz", "zz@zz/zz", "zz@zz?zz", "zz@zz#zz", "zz@/zz", "1/zz", "zz/zz", "zz%zz"] {
            for scheme in ["amqp", "amqps"] {
                let parsed = Uri::parse(&format!("{scheme}://u:{password}@h"));
                let shown = parsed.map_or_else(|error| error.to_string(), |uri| format!("{uri} {uri:?}"));
                assert!(!shown.contains("zz"), "{password}: {shown}");
            }
        }
    }

    #[test]
    fn parts_have_defaults_and_are_decoded() {
        let full = Uri::parse("amqp://u%40x:p%2Fw@host:5673/v%2F1").unwrap();
        assert_eq!((full.user.as_str(), full.password.as_str()), ("u@x", "p/w"));
        assert_eq!((full.host.as_str(), full.port, full.vhost.as_str()), ("host", 5673, "v/1"));
        let bare = Uri::parse("amqp://").unwrap();
        assert_eq!((bare.host.as_str(), bare.port, bare.vhost.as_str()), ("127.0.0.1", 5672, "/"));
        assert_eq!(Uri::parse("amqp://[::1]:5/%2f").unwrap().host, "::1");
        assert_eq!(Uri::parse("amqp://[::1]").unwrap().port, 5672);
        let parsed = |text| Uri::parse(text).map(|uri| (uri.user, uri.host, uri.port, uri.vhost)).unwrap();
        assert_eq!(parsed("amqp://:5673"), parsed("amqp://guest:guest@127.0.0.1:5673/"));
        assert_eq!(parsed("amqp://u:p@/v@1"), parsed("amqp://u:p@127.0.0.1/v%401"));
        for wrong in ["http://x", "amqp://h:port", "amqp://%zz@h", "amqps://h?verify=verify_none", "amqps://h?cacert=x"]
        {
            assert!(Uri::parse(wrong).is_err(), "{wrong}");
        }
    }
}

//! `log.syslog.*`.

use std::net::IpAddr;

use warren_net::{TlsConnector, TlsError, TlsOptions};

use super::keys::{Draft, Key, key, set};
use super::settings::{LogFormat, LogLevel, LogOutput};
use super::value::{self, ValueError};
use super::{Origin, Problem, tls};

/// In the order of their numbers (RFC 5424, 6.2.1).
const FACILITIES: &str = "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp ntp audit alert clock
    local0 local1 local2 local3 local4 local5 local6 local7";
const DAEMON: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
    Tls,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Rfc3164,
    Rfc5424,
}

/// Logging to a syslog server.
#[derive(Clone, Debug)]
pub struct Syslog {
    pub output: LogOutput,
    /// Outranks `host` as the address to send to.
    pub ip: Option<IpAddr>,
    /// Also the name that the server's certificate must have.
    pub host: Option<String>,
    pub port: u16,
    pub transport: Transport,
    /// `None`: the transport's default.
    pub protocol: Option<Protocol>,
    /// The program's name in each message.
    pub identity: String,
    pub facility: u8,
    /// Whether an event of several lines is one message.
    pub multiline: bool,
    pub tls: Option<TlsOptions>,
}

impl Default for Syslog {
    fn default() -> Self {
        Syslog {
            output: LogOutput {
                enabled: false,
                level: LogLevel::Info,
                format: LogFormat::Plain,
                style: Default::default(),
            },
            ip: None,
            host: None,
            port: 514,
            transport: Transport::Udp,
            protocol: None,
            identity: "rabbitmq-server".to_owned(),
            facility: DAEMON,
            multiline: false,
            tls: None,
        }
    }
}

impl Syslog {
    /// The address or name to send to.
    pub fn server(&self) -> String {
        self.ip.map(|ip| ip.to_string()).or_else(|| self.host.clone()).unwrap_or_else(|| "127.0.0.1".to_owned())
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(if self.transport == Transport::Tls { Protocol::Rfc5424 } else { Protocol::Rfc3164 })
    }

    /// Loads the certificates, if the transport is TLS.
    pub fn connector(&self) -> Result<Option<TlsConnector>, TlsError> {
        (self.transport == Transport::Tls).then(|| TlsConnector::new(&self.tls.clone().unwrap_or_default())).transpose()
    }

    /// Judges the keys together.
    pub(super) fn check(&self, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
        let problem = |text: &str| Problem::new(Origin::File("configuration".into()), text.to_owned());
        if !self.output.enabled {
            if self.ip.is_some() || self.host.is_some() {
                warnings.push(problem("the syslog server has no effect without log.syslog = true"));
            }
            return;
        }

        if self.transport == Transport::Tls && self.protocol() == Protocol::Rfc3164 {
            problems.push(problem("log.syslog: TLS needs the protocol rfc5424"));
        }
        if self.transport != Transport::Tls && self.tls.is_some() {
            problems
                .push(problem("log.syslog.ssl_options: without log.syslog.transport = tls, the log is not encrypted"));
        }
        if let Err(error) = self.connector() {
            problems.push(problem(&format!("log.syslog.ssl_options: {error}")));
        }
    }
}

pub(super) const KEYS: &[Key] = &[
    key("log.syslog.ip", "", "the server's address")
        .parsed(|d, _, v| set(&mut d.settings.log.syslog.ip, value::ip(v).map(Some)))
        .unset("127.0.0.1"),
    key("log.syslog.host", "", "the server's name; with both, `ip` is dialled and its certificate must name `host`")
        .parsed(|d, _, v| super::keys::name(d.settings.log.syslog.host.get_or_insert_default(), v)),
    key("log.syslog.port", "514", "the server's port")
        .parsed(|d, _, v| set(&mut d.settings.log.syslog.port, value::port(v))),
    key("log.syslog.transport", "udp", "or `tcp`, `tls` (also written `ssl`)").parsed(|d, _, v| {
        let choices =
            [("udp", Transport::Udp), ("tcp", Transport::Tcp), ("tls", Transport::Tls), ("ssl", Transport::Tls)];
        set(&mut d.settings.log.syslog.transport, value::word(v, &choices))
    }),
    key("log.syslog.protocol", "", "`rfc3164` unless set to `rfc5424`, which TLS always uses").parsed(|d, _, v| {
        let choices = [("rfc3164", Protocol::Rfc3164), ("rfc5424", Protocol::Rfc5424)];
        set(&mut d.settings.log.syslog.protocol, value::word(v, &choices).map(Some))
    }),
    key("log.syslog.identity", "rabbitmq-server", "the program's name in each message")
        .parsed(|d, _, v| set(&mut d.settings.log.syslog.identity, identity(v))),
    key("log.syslog.facility", "daemon", "or another of syslog's facilities, such as `user` or `local0` to `local7`")
        .parsed(|d, _, v| set(&mut d.settings.log.syslog.facility, facility(v))),
    key("log.syslog.multiline_mode", "false", "sends an event of several lines as one message")
        .boolean(|s| &mut s.log.syslog.multiline),
    key(
        "log.syslog.ssl_options.cacertfile|crlfile|crl_check|depth|verify",
        "",
        "[TLS options](../guides/security.md#tls-options); the server is always verified",
    )
    .parsed(tls_option)
    .also(&["log.syslog.ssl_options.certfile|keyfile|password", "log.syslog.ssl_options.versions|ciphers.*"]),
];

fn identity(text: &str) -> Result<String, ValueError> {
    if !(1..=48).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(ValueError::Must { rule: "have 1 to 48 ASCII characters, without spaces" });
    }
    Ok(text.to_owned())
}

fn facility(text: &str) -> Result<u8, ValueError> {
    let aliases = [("kernel", 0), ("logaudit", 13), ("logalert", 14)];
    let choices: Vec<(&str, u8)> = FACILITIES.split_whitespace().zip(0..).chain(aliases).collect();
    value::word(text, &choices)
}

fn tls_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = tls::set_option(draft.settings.log.syslog.tls.get_or_insert_default(), key, text)?;
    Ok(())
}

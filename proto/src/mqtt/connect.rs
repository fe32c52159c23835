//! CONNECT (section 3.1).

use super::properties::id::*;
use super::reader::Reader;
use super::{Frame, Properties, Qos, Version, Violation, kind, topic};

const RESERVED: u8 = 0x01;
pub(super) const CLEAN_START: u8 = 0x02;
pub(super) const WILL: u8 = 0x04;
const WILL_QOS: u8 = 0x18;
pub(super) const WILL_RETAIN: u8 = 0x20;
pub(super) const PASSWORD: u8 = 0x40;
pub(super) const USER_NAME: u8 = 0x80;

const CONNECT_PROPERTIES: &[u8] = &[
    SESSION_EXPIRY,
    AUTHENTICATION_METHOD,
    AUTHENTICATION_DATA,
    REQUEST_PROBLEM_INFORMATION,
    REQUEST_RESPONSE_INFORMATION,
    RECEIVE_MAXIMUM,
    TOPIC_ALIAS_MAXIMUM,
    MAXIMUM_PACKET_SIZE,
];
const WILL_PROPERTIES: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, WILL_DELAY];

/// The first packet of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in the standard")]
pub struct Connect<'a> {
    pub version: Version,
    pub clean_start: bool,
    /// In seconds; 0 turns it off.
    pub keep_alive: u16,
    pub properties: Properties<'a>,
    pub client_id: &'a str,
    pub will: Option<Will<'a>>,
    pub user_name: Option<&'a str>,
    pub password: Option<&'a [u8]>,
}

/// A message to publish if the connection ends abnormally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "named as in the standard")]
pub struct Will<'a> {
    pub qos: Qos,
    pub retain: bool,
    pub properties: Properties<'a>,
    pub topic: &'a str,
    pub payload: &'a [u8],
}

/// Why a first packet is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The client is owed a CONNACK, in the format of this version.
    #[error("unsupported protocol level")]
    UnsupportedLevel(Version),
    /// The connection is closed without a reply.
    #[error(transparent)]
    Invalid(#[from] Violation),
}

impl Frame {
    /// Reads the first packet of a connection.
    pub fn connect(&self) -> Result<Connect<'_>, ConnectError> {
        self.read_connect(&[Version::V31])
    }

    /// Like [`connect`](Self::connect), but also ignores a will's QoS and retain flag without a will in MQTT 3.1.1,
    /// whose standard forbids them.
    pub fn lenient_connect(&self) -> Result<Connect<'_>, ConnectError> {
        self.read_connect(&[Version::V31, Version::V311])
    }

    /// In the `lenient` versions, the flags of a will may be set without a will.
    fn read_connect(&self, lenient: &[Version]) -> Result<Connect<'_>, ConnectError> {
        Violation::protocol("the first packet must be CONNECT").unless(self.kind == kind::CONNECT)?;
        let reader = &mut Reader(&self.body);
        let version = match (reader.text()?, reader.u8()?) {
            ("MQIsdp", 3) => Version::V31,
            ("MQTT", 4) => Version::V311,
            ("MQTT", 5) => Version::V5,
            ("MQTT", 6..0x80) => return Err(ConnectError::UnsupportedLevel(Version::V5)),
            // Bridges set the top bit, and retry without it when they get return code 1.
            ("MQTT" | "MQIsdp", _) => return Err(ConnectError::UnsupportedLevel(Version::V311)),
            _ => return Err(Violation::protocol("unknown protocol name").into()),
        };
        let flags = reader.u8()?;
        let has = |flag: u8| flags & flag != 0;
        let valid = !has(RESERVED)
            && (has(WILL) || !has(WILL_QOS | WILL_RETAIN) || lenient.contains(&version))
            && (version == Version::V5 || has(USER_NAME) || !has(PASSWORD));
        Violation::malformed("invalid connect flags").unless(valid)?;
        let connect = Connect {
            version,
            clean_start: has(CLEAN_START),
            keep_alive: reader.u16()?,
            properties: Properties::read(reader, version, CONNECT_PROPERTIES)?,
            client_id: reader.text()?,
            will: has(WILL).then(|| will(reader, version, flags)).transpose()?,
            user_name: has(USER_NAME).then(|| reader.text()).transpose()?,
            password: has(PASSWORD).then(|| reader.binary()).transpose()?,
        };
        reader.end()?;
        let [method, data] =
            [AUTHENTICATION_METHOD, AUTHENTICATION_DATA].map(|id| connect.properties.get(id).is_some());
        Violation::protocol("authentication data without a method").unless(method || !data)?;
        Ok(connect)
    }
}

fn will<'a>(reader: &mut Reader<'a>, version: Version, flags: u8) -> Result<Will<'a>, Violation> {
    let will = Will {
        qos: Qos::from_bits(flags >> 3)?,
        retain: flags & WILL_RETAIN != 0,
        properties: Properties::read(reader, version, WILL_PROPERTIES)?,
        topic: reader.text()?,
        payload: reader.binary()?,
    };
    Violation::protocol("invalid will topic").unless(topic::is_name(will.topic))?;
    Ok(will)
}

//! The fields of an X.509 certificate that logins, listings and health checks use.

use std::fmt::Write;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use data_encoding::HEXUPPER;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::certificate::{CertificateInner, Profile, TbsCertificateInner};
use x509_cert::der::{self, Any, Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::serial_number::SerialNumber;

use super::normalize::{Role, normalized};

/// Which part of a client's certificate is its user name (`ssl_cert_login_from`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LoginFrom {
    /// The whole subject, in RFC 4514 form.
    #[default]
    DistinguishedName,
    /// The subject's common names, joined by commas.
    CommonName,
    /// The subject alternative name of this type with this index, counted from 0.
    SubjectAltName(SanType, usize),
}

/// A type of subject alternative name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SanType {
    /// `dNSName`.
    #[default]
    Dns,
    /// `iPAddress`.
    Ip,
    /// `rfc822Name`.
    Email,
    /// `uniformResourceIdentifier`.
    Uri,
    /// `otherName` with a string value.
    OtherName,
}

/// Takes serial numbers beyond the 20 bytes of RFC 5280, as rustls and RabbitMQ do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AnySerialNumber;

impl Profile for AnySerialNumber {
    fn check_serial_number(_: &SerialNumber<Self>) -> der::Result<()> {
        Ok(())
    }
}

/// A parsed certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) fields: Box<TbsCertificateInner<AnySerialNumber>>,
}

impl Certificate {
    pub(crate) fn parse(der: &CertificateDer<'_>) -> der::Result<Self> {
        let fields = Box::new(CertificateInner::<AnySerialNumber>::from_der(der)?.tbs_certificate().clone());
        Ok(Certificate { der: der.clone().into_owned(), fields })
    }

    /// The subject, in RFC 4514 form.
    pub fn subject(&self) -> String {
        distinguished_name(self.fields.subject())
    }

    /// The issuer, in RFC 4514 form.
    pub fn issuer(&self) -> String {
        distinguished_name(self.fields.issuer())
    }

    /// The serial number, in hexadecimal.
    pub fn serial_number(&self) -> String {
        HEXUPPER.encode(self.fields.serial_number().as_bytes())
    }

    /// The validity period: two RFC 3339 times with ` - ` between them.
    pub fn validity(&self) -> String {
        format!("{} - {}", self.fields.validity().not_before, self.fields.validity().not_after)
    }

    /// The end of the validity period, in RFC 3339 form.
    pub fn expires_on(&self) -> String {
        self.fields.validity().not_after.to_string()
    }

    /// The start of the validity period.
    pub fn not_before(&self) -> SystemTime {
        UNIX_EPOCH + self.fields.validity().not_before.to_unix_duration()
    }

    /// The end of the validity period.
    pub fn not_after(&self) -> SystemTime {
        UNIX_EPOCH + self.fields.validity().not_after.to_unix_duration()
    }

    pub(super) fn is_valid_at(&self, time: SystemTime) -> bool {
        (self.not_before()..=self.not_after()).contains(&time)
    }

    /// The user name for SASL EXTERNAL; `None` if the certificate lacks that part, or it cannot be read.
    pub fn login_name(&self, from: LoginFrom) -> Option<String> {
        self.read_name(from).filter(|name| !name.is_empty())
    }

    /// Whether that part is there and differs from `name`. One that cannot be read differs from every name.
    pub fn contradicts(&self, from: LoginFrom, name: &str) -> bool {
        self.read_name(from).is_none_or(|own| !own.is_empty() && own != name)
    }

    /// Empty if the certificate lacks that part; `None` if it cannot be read.
    fn read_name(&self, from: LoginFrom) -> Option<String> {
        match from {
            LoginFrom::DistinguishedName => Some(self.subject()),
            LoginFrom::CommonName => Some(common_names(self.fields.subject()).collect::<Option<Vec<_>>>()?.join(",")),
            LoginFrom::SubjectAltName(kind, index) => {
                let names =
                    self.fields.get_extension::<SubjectAltName>().ok()?.map(|(_, names)| names.0).unwrap_or_default();
                match names.iter().filter_map(|name| alternative_name(name, kind)).nth(index) {
                    Some(name) => Some(name).filter(|name| !name.is_empty()),
                    None => Some(String::new()),
                }
            }
        }
    }

    /// Whether a subject alternative name matches the host name or IP address; without any, the common name.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Ok(der) = normalized(&self.der, Role::Host) else { return false };
        match (ParsedCertificate::try_from(&der), server_name(host)) {
            (Ok(parsed), Ok(name)) => rustls::client::verify_server_name(&parsed, &name).is_ok(),
            _ => false,
        }
    }

    /// Compares names only.
    pub(super) fn is_issued_by(&self, other: &Certificate) -> bool {
        self.fields.issuer() == other.fields.subject()
    }

    /// False if it has a `keyUsage` that lacks `keyCertSign` or cannot be read (RFC 5280, 6.1.4).
    pub(super) fn may_sign_certificates(&self) -> bool {
        self.fields.get_extension::<KeyUsage>().is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign()))
    }

    pub(super) fn has_public_key(&self, spki: &[u8]) -> bool {
        self.fields.subject_public_key_info().to_der().is_ok_and(|own| own == spki)
    }
}

/// `None` for one that is not text.
pub(super) fn common_names(name: &Name) -> impl Iterator<Item = Option<String>> {
    name.iter().filter(|attribute| label(attribute) == "CN").map(|name| text(&name.value))
}

pub(super) fn server_name(host: &str) -> Result<ServerName<'static>, rustls::Error> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| rustls::Error::UnsupportedNameType)
}

/// `None` for a name of another type; empty for one that is not text, so that it keeps its index.
fn alternative_name(name: &GeneralName, kind: SanType) -> Option<String> {
    match (kind, name) {
        (SanType::Dns, GeneralName::DnsName(name))
        | (SanType::Email, GeneralName::Rfc822Name(name))
        | (SanType::Uri, GeneralName::UniformResourceIdentifier(name)) => Some(name.to_string()),
        (SanType::Ip, GeneralName::IpAddress(bytes)) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            Some(ip.map(|ip| ip.to_string()).unwrap_or_default())
        }
        (SanType::OtherName, GeneralName::OtherName(other)) => Some(text(&other.value).unwrap_or_default()),
        _ => None,
    }
}

/// Existing users are named by RabbitMQ's labels and escapes, which differ from those of the X.509 library.
fn distinguished_name(name: &Name) -> String {
    let attribute = |attribute: &AttributeTypeAndValue| {
        let value = text(&attribute.value)
            .map(|text| escape(&text))
            .unwrap_or_else(|| format!("#{}", HEXUPPER.encode(&attribute.value.to_der().unwrap_or_default())));
        format!("{}={value}", label(attribute))
    };
    let parts: Vec<_> = name.iter_rdn().map(|rdn| rdn.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.into_iter().rev().collect::<Vec<_>>().join(",")
}

fn label(attribute: &AttributeTypeAndValue) -> String {
    match attribute.oid.to_string().as_str() {
        "2.5.4.3" => "CN",
        "2.5.4.4" => "SN",
        "2.5.4.5" => "SERIALNUMBER",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "2.5.4.12" => "TITLE",
        "2.5.4.42" => "GIVENNAME",
        "2.5.4.43" => "INITIALS",
        "2.5.4.44" => "GENERATIONQUALIFIER",
        "2.5.4.46" => "DNQUALIFIER",
        "2.5.4.65" => "PSEUDONYM",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        "1.2.840.113549.1.9.1" => "EMAILADDRESS",
        dotted => dotted,
    }
    .to_owned()
}

pub(super) fn text(value: &Any) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::VisibleString | Tag::NumericString => {
            String::from_utf8(value.value().to_vec()).ok()
        }
        Tag::TeletexString => Some(value.value().iter().copied().map(char::from).collect()),
        Tag::BmpString => value.decode_as::<der::asn1::BmpString>().ok().map(|text| text.to_string()),
        _ => None,
    }
}

fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for (at, byte) in value.bytes().enumerate() {
        let at_edge = (at == 0 && matches!(byte, b' ' | b'#')) || (at + 1 == value.len() && byte == b' ');
        if at_edge || b"\"+,;<>\\".contains(&byte) {
            escaped.push('\\');
        }
        if (b' '..b'~').contains(&byte) {
            escaped.push(byte.into());
        } else {
            let _ = write!(escaped, "\\{byte:02X}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn with_extension(extension: &str) -> Certificate {
        let request = "req -x509 -newkey ed25519 -nodes -keyout /dev/null -subj /CN=own -outform DER -addext";
        let output = Command::new("openssl").args(request.split(' ')).arg(extension).output().unwrap();
        Certificate::parse(&output.stdout.into()).unwrap()
    }

    #[test]
    fn a_name_that_cannot_be_read_is_not_an_absent_one() {
        let from = LoginFrom::SubjectAltName(SanType::Dns, 0);
        for (extension, own, other) in [
            ("subjectAltName=DNS:own", false, true),
            ("subjectAltName=email:own@example.com", false, false),
            ("subjectAltName=DNS:own,email:\u{e9}@example.com", true, true),
        ] {
            let certificate = with_extension(extension);
            assert_eq!(["own", "other"].map(|name| certificate.contradicts(from, name)), [own, other], "{extension}");
        }
    }
}

//! Reads the reason from a reply that refuses a request.
//!
//! Only a code and a message are taken. Other fields may hold a key, and the pages of proxies may quote the signed
//! request.

use serde_json::Value;
use ureq::http::StatusCode;

use super::error::QUOTA_CODES;
use super::{S3Error, xml};

/// A longer body is not read for its reason.
pub const MAX_BYTES: u64 = 64 << 10;
const MAX_CHARS: usize = 300;

/// What a reply says about a refusal.
#[derive(Default)]
pub struct Refusal {
    code: Option<String>,
    message: Option<String>,
}

impl Refusal {
    /// The code and message of a reply in XML or JSON.
    pub fn read(body: &[u8]) -> Self {
        let [code, message] = match serde_json::from_slice::<Value>(body) {
            Ok(json) => [["Code", "code"], ["Message", "message"]]
                .map(|spellings| spellings.iter().find_map(|name| json.get(name)?.as_str()).map(str::to_owned)),
            Err(_) => xml::fields(body, ["Code", "Message"]),
        };
        Refusal { code, message }
    }

    /// The same, but a body of plain text is the message. Any of the `secrets` that it quotes are taken out.
    pub fn read_with_text(body: &[u8], secrets: &[String]) -> Self {
        let text = std::str::from_utf8(body).unwrap_or_default().trim();
        let is_plain = !text.is_empty() && !text.starts_with(['<', '[']) && !text.contains('{');
        let mut refusal =
            if is_plain { Refusal { code: None, message: Some(text.to_owned()) } } else { Self::read(body) };
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            refusal.message = refusal.message.map(|message| message.replace(secret, "[redacted]"));
        }
        refusal
    }

    /// Whether the reply has a code of failure or a message. An instance's service calls its good replies `Success`.
    pub fn has_reason(&self) -> bool {
        self.message.is_some() || self.code.as_deref().is_some_and(|code| code != "Success")
    }

    pub fn into_error(self, status: StatusCode) -> S3Error {
        let code = printable(self.code.as_deref().or(status.canonical_reason()).unwrap_or_default());
        let message = printable(self.message.as_deref().unwrap_or("it gave no reason"));
        let status = status.as_u16();
        if status == 507 || QUOTA_CODES.contains(&code.as_str()) {
            return S3Error::Full { status, code, message };
        }
        S3Error::Refused { status, code, message }
    }
}

pub fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_CHARS).collect()
}

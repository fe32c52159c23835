//! The URLs of another cluster's management listeners. They hold passwords, so they are stored encrypted and never
//! shown.

use serde_json::{Value, json};
use url::{Position, Url};
use warren_broker::Broker;
use warren_metastore::records::Standby;

use crate::error::{Error, Result};

/// One URL or more.
pub(crate) struct Urls(Vec<Url>);

pub(super) fn parse(text: &str) -> Result<Url> {
    let url = Url::parse(text).map_err(|_| Error::InvalidUrl)?;
    // Reject an `@` in the path, which suggests that the password has an unencoded `/`.
    let is_valid = matches!(url.scheme(), "http" | "https")
        && url.password().is_some()
        && url.fragment().is_none()
        && !url.path().contains('@');
    if is_valid { Ok(url) } else { Err(Error::InvalidUrl) }
}

impl Urls {
    pub fn parse(texts: &[String]) -> Result<Self> {
        if texts.is_empty() {
            return Err(Error::InvalidUrl);
        }
        texts.iter().map(|text| parse(text)).collect::<Result<_>>().map(Urls)
    }

    pub fn unseal(broker: &Broker, standby: &Standby) -> Result<Self> {
        let plain = broker.parameters().uri_cipher().decrypt(sealed(standby));
        let texts = plain.get("uri").and_then(|texts| serde_json::from_value::<Vec<String>>(texts.clone()).ok());
        Urls::parse(&texts.ok_or(Error::UndecryptableUrl)?)
    }

    /// Puts them into the record.
    pub fn seal(&self, broker: &Broker, standby: &mut Standby) -> Result {
        standby.sealed_urls = broker.encrypt_uris(json!({"uri": self.texts()}))?.to_string();
        standby.addresses = self.addresses();
        Ok(())
    }

    /// Encrypts those of the record again if the cluster secret has changed.
    pub fn reseal(broker: &Broker, standby: &mut Standby) -> Result {
        standby.sealed_urls = broker.encrypt_uris(sealed(standby))?.to_string();
        Ok(())
    }

    pub fn first(&self) -> &Url {
        &self.0[0]
    }

    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(Url::to_string).collect()
    }

    /// Without credentials, path and options.
    pub fn addresses(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|url| format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort]))
            .collect()
    }

    pub fn use_tls(&self) -> bool {
        self.0.iter().all(|url| url.scheme() == "https")
    }
}

fn sealed(standby: &Standby) -> Value {
    serde_json::from_str(&standby.sealed_urls).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_shows_no_secret() {
        let urls = Urls::parse(&["https://dr:hunter2@[::1]:15671/mq?password=hunter2".to_owned()]).unwrap();
        assert_eq!(urls.addresses(), ["https://[::1]:15671"]);
    }

    #[test]
    fn a_url_without_credentials_or_with_an_unencoded_password_is_refused() {
        for text in ["", "east", "amqp://u:p@east", "http://east", "http://u:12/3@east", "http://u:p@ss/word@east"] {
            assert!(matches!(parse(text), Err(Error::InvalidUrl)), "{text}");
        }
    }
}

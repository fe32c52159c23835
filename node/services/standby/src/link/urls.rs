//! The URLs of another cluster's management listeners. They hold passwords, so they are stored encrypted and never
//! shown.

use serde_json::{Value, json};
use url::{Position, Url};
use warren_broker::Broker;
use warren_metastore::records::Standby;
use warren_net::is_local_host;

use crate::error::{Error, Result};

/// The query by which the owner of an `http` URL allows plain text to another host.
const ALLOW_PLAINTEXT: &str = "allow_plaintext=true";

/// One URL or more.
pub(crate) struct Urls(Vec<Url>);

/// Whether calls to this URL cross the network in plain text.
fn is_exposed(url: &Url) -> bool {
    url.scheme() == "http" && !url.host_str().is_some_and(is_local_host)
}

/// Without credentials, path and options.
fn address(url: &Url) -> String {
    format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort])
}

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

    /// Parses the URLs that an operator has given. Plain text to another host needs the operator's consent in the URL,
    /// unless `is_allowed` accepts the URL's address.
    ///
    /// The consent is taken out of the URL, because nodes of release 0.10 refuse an `http` URL with a query.
    pub fn admit(texts: &[String], is_allowed: impl Fn(&String) -> bool) -> Result<Self> {
        let mut urls = Urls::parse(texts)?;
        for url in &mut urls.0 {
            if url.scheme() == "http" && url.query() == Some(ALLOW_PLAINTEXT) {
                url.set_query(None);
            } else if is_exposed(url) && !is_allowed(&address(url)) {
                return Err(Error::Plaintext { address: address(url) });
            }
        }
        Ok(urls)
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
        self.0.iter().map(address).collect()
    }

    /// Whether any of them leads to another host in plain text.
    pub fn are_exposed(&self) -> bool {
        self.0.iter().any(is_exposed)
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
    fn plain_text_to_another_host_needs_consent_once() {
        let admit = |text: &str| Urls::admit(&[text.to_owned()], |address| address == "http://followed:15672");
        for text in ["https://u:p@east", "http://u:p@localhost", "http://u:p@127.0.0.2", "http://u:p@[::1]"] {
            assert!(!admit(text).unwrap().are_exposed(), "{text}");
        }
        for text in
            ["http://u:p@east", "http://u:p@192.0.2.1", "http://u:p@followed", "http://u:p@east?allow_plaintext=false"]
        {
            assert!(matches!(admit(text), Err(Error::Plaintext { .. })), "{text}");
        }
        assert!(admit("http://u:p@followed:15672").unwrap().are_exposed());
        assert_eq!(admit("http://u:p@east?allow_plaintext=true").unwrap().texts(), ["http://u:p@east/"]);
    }

    #[test]
    fn a_url_without_credentials_or_with_an_unencoded_password_is_refused() {
        for text in ["", "east", "amqp://u:p@east", "http://east", "http://u:12/3@east", "http://u:p@ss/word@east"] {
            assert!(matches!(parse(text), Err(Error::InvalidUrl)), "{text}");
        }
    }
}

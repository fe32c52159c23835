//! AWS Signature Version 4 for S3, in the header `Authorization`.

use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit, Mac};
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use url::Position;

use super::credentials::Credentials;
use super::http::Request;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// All but the unreserved characters of RFC 3986. The store encodes a request in this way to check its signature.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// An object's key as a part of a URL's path.
pub fn canonical_path(key: &str) -> String {
    utf8_percent_encode(key, ESCAPED_IN_PATH).to_string()
}

/// A URL's query, sorted by name.
pub fn canonical_query(mut pairs: Vec<(&str, &str)>) -> String {
    pairs.sort_unstable();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, ESCAPED)));
    Vec::from_iter(pairs).join("&")
}

pub fn sha256(content: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(content))
}

/// Signs a request with all headers that it has so far. Its URL must be canonical, and `body_hash` the [`sha256`] of its
/// body.
pub fn sign(request: &mut Request<'_>, body_hash: &str, credentials: &Credentials, region: &str, now: Timestamp) {
    let Request { method, url, headers, .. } = request;
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    headers.push(("host", url[Position::BeforeHost..Position::AfterPort].to_owned()));
    headers.push(("x-amz-content-sha256", body_hash.to_owned()));
    headers.push(("x-amz-date", time.clone()));
    headers.extend(credentials.token.clone().map(|token| ("x-amz-security-token", token)));
    headers.sort_unstable();

    let names = Vec::from_iter(headers.iter().map(|(name, _)| *name)).join(";");
    let lines = Vec::from_iter(headers.iter().map(|(name, value)| format!("{name}:{}", value.trim()))).join("\n");
    let query = url.query().unwrap_or_default();
    let canonical = format!("{method}\n{}\n{query}\n{lines}\n\n{names}\n{body_hash}", url.path());

    // The signing key is derived from the secret through each part of the scope.
    let date = now.strftime("%Y%m%d").to_string();
    let scope = [date.as_str(), region, "s3", "aws4_request"];
    let key = scope.iter().fold(format!("AWS4{}", credentials.secret).into_bytes(), |key, part| mac(&key, part));
    let scope = scope.join("/");
    let signature =
        HEXLOWER.encode(&mac(&key, &format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()))));

    let key_id = &credentials.key_id;
    let value = format!("{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature}");
    headers.push(("authorization", value));
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use ureq::http::Method;

    use super::*;

    /// The examples of the S3 API reference, under "Signature Calculations for the Authorization Header".
    #[test]
    fn the_signatures_are_those_that_aws_documents() {
        let credentials = Credentials {
            key_id: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            token: None,
        };
        let listing = format!("?{}", canonical_query(vec![("prefix", "J"), ("max-keys", "2")]));
        for (target, range, expected) in [
            ("test.txt", Some("bytes=0-9"), "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"),
            (listing.as_str(), None, "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
        ] {
            let url = format!("https://examplebucket.s3.amazonaws.com/{target}").parse().unwrap();
            let mut request = Request::new(Method::GET, url);
            request.headers.extend(range.map(|range| ("range", range.to_owned())));
            sign(&mut request, &sha256(&[]), &credentials, "us-east-1", "2013-05-24T00:00:00Z".parse().unwrap());

            let (_, authorization) = request.headers.pop().unwrap();
            assert!(authorization.ends_with(expected), "{authorization}");
        }
    }
}

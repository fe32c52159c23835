//! Entry points that let the fuzz targets in `node/fuzz` reach private code.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use crate::proxy;
use crate::tls::{Certificate, LoginFrom, SanType, key};

/// A PROXY protocol header is read to its last byte and no further.
pub fn proxy_header(data: &[u8]) {
    let mut rest = data;
    if let Some(addresses) = read_header(&mut rest) {
        let header = &data[..data.len() - rest.len()];
        assert_eq!(read_header(&mut &*header), Some(addresses));
        assert_eq!(read_header(&mut &header[..header.len() - 1]), None);
    }
}

fn read_header(input: &mut &[u8]) -> Option<proxy::Addresses> {
    match pin!(proxy::read_header(input)).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.ok(),
        Poll::Pending => unreachable!("a slice is always ready"),
    }
}

/// A private key in PEM.
pub fn private_key(text: &str) {
    // Give no password for an encrypted key. A PKCS #8 key chooses its own key derivation cost, which could stall the
    // fuzzer.
    let _ = key::parse(text, (!text.contains("ENCRYPTED")).then_some("p"));
}

/// The names and dates in a certificate.
pub fn certificate(der: &[u8]) {
    let Ok(certificate) = Certificate::parse(&der.into()) else { return };
    assert!(certificate.subject().is_ascii() && certificate.issuer().is_ascii());
    let _ = (certificate.serial_number(), certificate.validity(), certificate.not_before(), certificate.not_after());
    certificate.login_name(LoginFrom::CommonName);
    for kind in [SanType::Dns, SanType::Ip, SanType::Email, SanType::Uri, SanType::OtherName] {
        certificate.login_name(LoginFrom::SubjectAltName(kind, 0));
    }
}

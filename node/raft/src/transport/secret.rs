//! Proof that a node knows the cluster's secret, without showing it.
//!
//! Each side sends 32 random bytes, and then an HMAC-SHA256 keyed with the secret. The HMAC covers a label for the
//! side, and the nonce, name, protocol version, incarnation and start of both, so a proof fits one connection and one
//! direction. The dialer proves first, so a listener reveals nothing that a stranger could test guesses against.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use warren_proto::peer::{Hello, Nonce};

/// Length of the random part of a challenge.
pub(crate) const NONCE_LEN: usize = 32;

/// The secrets that open a link: the cluster's, and while that is being changed, the one before it.
pub(crate) struct Secrets {
    pub current: Bytes,
    previous: Option<Bytes>,
    peers_have_current: AtomicBool,
}

impl Secrets {
    pub(crate) fn new(current: Bytes, previous: Option<Bytes>) -> Self {
        Secrets { current, previous, peers_have_current: AtomicBool::new(false) }
    }

    /// The likelier one comes first, since a listener logs each wrong proof.
    pub(crate) fn accepted(&self) -> Vec<&[u8]> {
        let mut secrets: Vec<&[u8]> = self.previous.as_deref().into_iter().chain([&self.current[..]]).collect();
        if self.peers_have_current.load(Ordering::Relaxed) {
            secrets.reverse();
        }
        secrets
    }
}

/// A hint for the log if `secret` has an invisible character that an editor or `echo` probably added.
pub(crate) fn stray_character(secret: &[u8]) -> Option<&'static str> {
    if secret.starts_with("\u{feff}".as_bytes()) {
        Some("the local secret starts with a byte order mark")
    } else if matches!(secret.last(), Some(b'\n' | b'\r')) {
        Some("the local secret ends in a newline")
    } else {
        None
    }
}

impl super::Transport {
    /// Offers the current secret before the previous one from now on. Both stay accepted.
    pub fn prefer_current_secret(&self) {
        self.inner.secrets.peers_have_current.store(true, Ordering::Relaxed);
    }
}

/// Whose proof it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Dialer,
    Listener,
}

fn transcript(secret: &[u8], side: Side, hello: &Hello, nonce: &Nonce) -> Hmac<Sha256> {
    // A key of any length is accepted: `new_from_slice` of HMAC cannot fail.
    let mut mac = match Hmac::<Sha256>::new_from_slice(secret) {
        Ok(mac) => mac,
        Err(_) => Hmac::<Sha256>::new(&Default::default()),
    };
    mac.update(match side {
        Side::Dialer => b"warren peer 1 dialer\0",
        Side::Listener => b"warren peer 1 listen\0",
    });

    // Each field has its length before it, so that no bytes can move from one to the next.
    let mut field = |bytes: &[u8]| {
        mac.update(&(bytes.len() as u32).to_le_bytes());
        mac.update(bytes);
    };
    field(&hello.nonce);
    field(hello.name.as_bytes());
    field(&hello.protocol.to_le_bytes());
    field(&hello.incarnation.to_le_bytes());
    field(&hello.start.to_le_bytes());
    field(&nonce.nonce);
    field(nonce.name.as_bytes());
    field(&nonce.protocol.to_le_bytes());
    field(&nonce.incarnation.to_le_bytes());
    field(&nonce.start.to_le_bytes());
    mac
}

/// This side's proof.
pub(crate) fn prove(secret: &[u8], side: Side, hello: &Hello, nonce: &Nonce) -> Bytes {
    Bytes::copy_from_slice(&transcript(secret, side, hello, nonce).finalize().into_bytes())
}

/// Whether the other side's proof is right; takes the same time for every wrong one.
pub(crate) fn verify(secret: &[u8], side: Side, hello: &Hello, nonce: &Nonce, proof: &[u8]) -> bool {
    transcript(secret, side, hello, nonce).verify_slice(proof).is_ok()
}

/// Whether this is the secret itself; takes the same time for every wrong one of its length.
#[cfg(feature = "test-service")]
pub(crate) fn is_secret(secret: &[u8], given: &[u8]) -> bool {
    let fingerprint = |bytes: &[u8]| {
        let mut mac = transcript(bytes, Side::Dialer, &Hello::default(), &Nonce::default());
        mac.update(b"itself");
        mac
    };
    fingerprint(secret).verify_slice(&fingerprint(given).finalize().into_bytes()).is_ok()
}

/// Random bytes for a challenge.
pub(crate) fn nonce() -> Result<Bytes, std::io::Error> {
    let mut bytes = [0; NONCE_LEN];
    warren_env::random::fill(&mut bytes)?;
    Ok(Bytes::copy_from_slice(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parties() -> (Hello, Nonce) {
        let hello = Hello { nonce: Bytes::from_static(&[1; 32]), name: "a@h".into(), ..Default::default() };
        let reply = Nonce { nonce: Bytes::from_static(&[2; 32]), name: "b@h".into(), ..Default::default() };
        (hello, reply)
    }

    #[test]
    fn a_proof_holds_for_its_secret_side_and_challenge_only() {
        let (hello, reply) = parties();
        let proof = prove(b"secret", Side::Dialer, &hello, &reply);
        assert!(verify(b"secret", Side::Dialer, &hello, &reply, &proof));
        assert!(!verify(b"Secret", Side::Dialer, &hello, &reply, &proof));
        assert!(!verify(b"secret", Side::Listener, &hello, &reply, &proof));
        let other = Nonce { nonce: Bytes::from_static(&[3; 32]), ..reply };
        assert!(!verify(b"secret", Side::Dialer, &hello, &other, &proof));
        assert!(!verify(b"secret", Side::Dialer, &hello, &other, b""));
    }

    #[test]
    fn a_newline_or_byte_order_mark_in_the_secret_is_named() {
        assert!(stray_character(b"secret\n").unwrap().contains("newline"));
        assert!(stray_character(b"\xef\xbb\xbfsecret").unwrap().contains("byte order mark"));
        assert_eq!(stray_character(b"secret"), None);
    }
}

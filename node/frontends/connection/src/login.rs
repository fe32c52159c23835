//! The steps that follow a login attempt in every protocol.

use std::time::Duration;

use warren_broker::Broker;
use warren_broker::access::Principal;
use warren_broker::stats::Protocol;

use crate::Transport;

/// A client's attempt to log in, after its credentials were checked.
pub struct LoginAttempt<'a> {
    /// The protocol under which it is counted.
    pub protocol: Protocol,
    /// The name that the client gave; empty if it gave none.
    pub claimed: &'a str,
    /// Who logged in; `None` if the attempt failed.
    pub user: Option<&'a Principal>,
    /// How long a failure keeps the client waiting, so that guessing is slow.
    pub failure_delay: Duration,
}

impl LoginAttempt<'_> {
    /// Counts the attempt. Then it lifts the transport's limits before login, or waits out the delay of a failure. The
    /// client must not be told the outcome before this returns.
    pub async fn finish(self, broker: &Broker, transport: &Transport) {
        let name = self.user.map_or(self.claimed, |user| &*user.name);
        broker.stats().login(self.protocol, transport.peer_addr().ip(), name, self.user.is_some());
        if self.user.is_some() {
            return transport.set_logged_in();
        }

        if let Some(page) = transport.foreign_local_page() {
            tracing::warn!(peer = %transport.peer_addr(), origin = page.origin, key = page.origins_key, "login failed; pages from this origin cannot use loopback-only users");
        }
        if !self.failure_delay.is_zero() {
            tokio::time::sleep(self.failure_delay).await;
        }
    }
}

/// The response of the SASL mechanism PLAIN (RFC 4616). It is not `Debug`, which keeps the password out of logs.
pub struct PlainResponse<'a> {
    /// The user to act as; usually empty.
    pub authzid: &'a [u8],
    /// The user whose password this is.
    pub user: &'a str,
    /// The password or token.
    pub password: &'a [u8],
}

impl<'a> PlainResponse<'a> {
    /// Reads `[authzid] NUL user NUL password`. `None` if it is malformed.
    pub fn parse(response: &'a [u8]) -> Option<Self> {
        let mut parts = response.splitn(3, |byte| *byte == 0);
        let authzid = parts.next()?;
        let user = parts.next()?;
        let password = parts.next()?;
        Some(PlainResponse { authzid, user: std::str::from_utf8(user).ok()?, password })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_response_has_three_parts_and_the_password_is_the_rest() {
        let plain = PlainResponse::parse(b"admin\0alice\0se\0cret").unwrap();
        assert_eq!((plain.authzid, plain.user, plain.password), (&b"admin"[..], "alice", &b"se\0cret"[..]));
        assert!(PlainResponse::parse(b"alice\0secret").is_none());
        assert!(PlainResponse::parse(b"\0\xff\0secret").is_none());
    }
}

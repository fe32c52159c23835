//! Decides whether an HTTP request that arrived over loopback comes from this machine.

use std::net::IpAddr;

/// The headers that a reverse proxy adds.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// Whether a request has no header of a proxy, and was addressed to this machine. `authority` is the authority in the
/// request's URI, and `headers` are its names, in lower case, and values.
///
/// A request for another host has come through a proxy, or from a page whose site has made its own name resolve to
/// loopback (DNS rebinding).
pub fn is_local_request<'a>(authority: Option<&str>, mut headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> bool {
    authority.is_none_or(is_local_authority)
        && headers.all(|(name, value)| match name {
            "host" => str::from_utf8(value).is_ok_and(is_local_authority),
            _ => !PROXY_HEADERS.contains(&name),
        })
}

fn is_local_authority(authority: &str) -> bool {
    let without_port = authority.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let host = without_port.map_or(authority, |(host, _)| host);
    // People paste the address that a listener is bound to, and the kernel connects 0.0.0.0 to loopback.
    is_local_host(host) || matches!(host, "0.0.0.0" | "[::]")
}

/// Whether the host of a URI always means loopback, whatever a name server says.
pub fn is_local_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    // Names below `localhost` are reserved for the loopback address too (RFC 6761, section 6.3).
    host == "localhost"
        || host.ends_with(".localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_local(name: &str, value: &str) -> bool {
        is_local_request(None, [(name, value.as_bytes())].into_iter())
    }

    #[test]
    fn a_request_is_local_only_with_a_host_of_loopback() {
        for host in ["localhost", "LOCALHOST.:15672", "mq.localhost", "127.0.0.2:80", "[::1]", "[::1]:80", "0.0.0.0:80"]
        {
            assert!(is_local("host", host), "{host}");
        }
        for host in
            ["", "mq.test", "localhost.test:80", "127.0.0.1.test", "192.0.2.1:80", "[2001:db8::1]", "localhost:x"]
        {
            assert!(!is_local("host", host), "{host}");
        }
    }

    #[test]
    fn the_uri_and_the_headers_of_a_proxy_count_too() {
        assert!(!is_local_request(Some("mq.test:443"), [("host", &b"localhost"[..])].into_iter()));
        assert!(!is_local("x-real-ip", "127.0.0.1"));
        // HTTP/1.0 needs no host, but every browser sends one.
        assert!(is_local("accept", "*/*"));
    }
}

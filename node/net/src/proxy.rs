//! The PROXY protocol, versions 1 and 2: a load balancer names the client before the client's first byte.

use std::io;
use std::net::SocketAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The longest version 1 header, by the protocol's specification.
const V1_MAX: usize = 107;
/// The fixed part of a version 2 header; its last two bytes are the length of the rest.
const V2_FIXED: usize = 16;
/// Where it has the version and command. The address family and protocol follow.
const V2_COMMAND: usize = 12;
const V2_LOCAL: u8 = 0x20;

/// Source and destination; `None` for the proxy's own health checks and for clients that do not use IP.
pub(crate) type Addresses = Option<(SocketAddr, SocketAddr)>;

/// Reads the header and nothing after it. A malformed one is `InvalidData`.
pub(crate) async fn read_header(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Addresses> {
    let mut header = vec![0; 6];
    from.read_exact(&mut header).await?;
    if header == b"PROXY " {
        while !header.ends_with(b"\n") && header.len() < V1_MAX {
            header.push(from.read_u8().await?);
        }
        Ok(match v1::Header::try_from(&header[..]).map_err(invalid)?.addresses {
            v1::Addresses::Tcp4(addresses) => ipv4(addresses),
            v1::Addresses::Tcp6(addresses) => ipv6(addresses),
            v1::Addresses::Unknown => None,
        })
    } else if v2::PROTOCOL_PREFIX.starts_with(&header) {
        header.resize(V2_FIXED, 0);
        from.read_exact(&mut header[6..]).await?;
        let rest = u16::from_be_bytes([header[V2_FIXED - 2], header[V2_FIXED - 1]]);
        from.take(rest.into()).read_to_end(&mut header).await?;
        // Clear the address family of a LOCAL header. The protocol says to ignore it, but the parser would expect
        // addresses of that family.
        if header[V2_COMMAND] == V2_LOCAL {
            header[V2_COMMAND + 1] = 0;
        }
        let header = v2::Header::try_from(&header[..]).map_err(invalid)?;
        Ok(match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => ipv4(addresses),
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => ipv6(addresses),
            (v2::Command::Local, _) | (_, v2::Addresses::Unspecified | v2::Addresses::Unix(_)) => None,
        })
    } else {
        Err(invalid("proxy_protocol is on, and the connection did not come through a proxy"))
    }
}

fn ipv4(ip: v1::IPv4) -> Addresses {
    Some(((ip.source_address, ip.source_port).into(), (ip.destination_address, ip.destination_port).into()))
}

fn ipv6(ip: v1::IPv6) -> Addresses {
    Some(((ip.source_address, ip.source_port).into(), (ip.destination_address, ip.destination_port).into()))
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_header_names_the_client_and_leaves_what_follows() {
        let cases: [(&[u8], Option<&str>); 7] = [
            (b"PROXY TCP4 192.0.2.1 192.0.2.2 7 5672\r\n", Some("192.0.2.1:7")),
            (b"PROXY TCP6 2001:db8::1 ::1 7 5672\r\n", Some("[2001:db8::1]:7")),
            (b"PROXY UNKNOWN\r\n", None),
            (
                b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10\xc0\0\x02\x01\xc0\0\x02\x02\0\x07\0\x08\x04\0\x01x",
                Some("192.0.2.1:7"),
            ),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\x11\0\0", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\0\x07\0\x08", None),
        ];
        for (header, client) in cases {
            let mut input = &[header, b"AMQP"].concat()[..];
            let addresses = read_header(&mut input).await.unwrap();
            assert_eq!(addresses.map(|(source, _)| source.to_string()).as_deref(), client);
            assert_eq!(input, b"AMQP");
        }
    }

    #[tokio::test]
    async fn a_missing_malformed_or_endless_header_is_invalid() {
        let endless = format!("PROXY UNKNOWN {}", "x".repeat(200));
        for header in ["AMQP\0\0\x09\x01", "PROXY TCP4 a b 1 2\r\n", "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x01x", &endless] {
            let error = read_header(&mut header.as_bytes()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{header:?}");
        }
    }
}

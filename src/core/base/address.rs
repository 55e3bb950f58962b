//! The address of a node: a host name or an IP address, and a port.
//!
//! This file only parses and prints addresses. It resolves no names.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

/// `host:port`. IPv6 addresses are in brackets: `[::1]:9001`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Address {
    /// An IP address.
    Ip(SocketAddr),
    /// A host name. Its IP address can change while the node runs.
    Name {
        /// The name.
        host: String,
        /// The port.
        port: u16,
    },
}

/// Why a text is no address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AddressError {
    /// The address begins like a URL.
    #[error("write only host:port, without a part such as tcp:// before it")]
    Scheme,
    /// The address is in quotes.
    #[error("remove the quotes")]
    Quotes,
    /// There is no port.
    #[error("the port is missing; write host:port, such as node-1.example:9001")]
    NoPort,
    /// The port is not a number, or too large.
    #[error("the port is not a number from 1 to 65535")]
    Port,
    /// An IPv6 address without brackets.
    #[error("write an IPv6 address in brackets, such as [::1]:9001")]
    Brackets,
    /// The host is neither a name nor an IP address.
    #[error("the host is neither a name nor an IP address")]
    Host,
}

impl Address {
    /// Whether other machines can connect to it: it has a port, and is not for example `0.0.0.0`.
    pub fn can_be_reached(&self) -> bool {
        self.port() != 0 && !matches!(self, Self::Ip(address) if address.ip().is_unspecified())
    }

    /// The port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name { port, .. } => *port,
        }
    }

    /// Where to listen: at this address, or for any name but `localhost` at all addresses of the machine.
    #[must_use]
    pub fn to_listen(&self) -> SocketAddr {
        match self {
            Self::Ip(address) => *address,
            Self::Name { host, port } if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") => {
                SocketAddr::from((Ipv4Addr::LOCALHOST, *port))
            }
            Self::Name { port, .. } => SocketAddr::from((Ipv6Addr::UNSPECIFIED, *port)),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }
        if text.contains("://") {
            return Err(AddressError::Scheme);
        }
        if text.contains(['"', '\'']) {
            return Err(AddressError::Quotes);
        }
        let (host, port) = text.rsplit_once(':').ok_or(AddressError::NoPort)?;
        // A valid IPv6 address with a port was accepted above. If the brackets are there, assume that the port is wrong.
        if host.contains(':') {
            return Err(if host.starts_with('[') { AddressError::Port } else { AddressError::Brackets });
        }
        let is_name = |host: &str| {
            // Systems read a name that ends in a number as an incomplete IP address.
            let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
            // DNS allows names of up to 253 characters.
            (1..=253).contains(&host.len())
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                && last.bytes().any(|byte| !byte.is_ascii_digit())
        };
        // `parse` would also accept a plus sign.
        let port = Some(port).filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()));
        let port = port.and_then(|port| port.parse().ok()).ok_or(AddressError::Port)?;
        if !is_name(host) {
            return Err(AddressError::Host);
        }
        Ok(Self::Name { host: host.to_owned(), port })
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, AddressError};

    #[test]
    fn names_and_ip_addresses_are_read_and_written() {
        for text in [
            "127.0.0.1:9001",
            "[::1]:9001",
            "localhost:1",
            "tercet-0.tercet:9101",
            "a_b.example.:65535",
            "3com:1",
        ] {
            assert_eq!(text.parse::<Address>().map(|address| address.to_string()), Ok(text.to_owned()));
        }
        let error = |text: &str| text.parse::<Address>().expect_err(text);
        for text in ["", "localhost", "127.0.0.1"] {
            assert_eq!(error(text), AddressError::NoPort, "{text}");
        }
        for text in ["host:", "host:65536", "127.0.0.1:65536", "host:+1", "[::1]", "[::1]:x"] {
            assert_eq!(error(text), AddressError::Port, "{text}");
        }
        assert_eq!(error("::1"), AddressError::Brackets);
        for text in [":9001", "10.0.0:9001", "256.0.0.1:9001", "a b:1", "http//x:1", ".:1"] {
            assert_eq!(error(text), AddressError::Host, "{text}");
        }
    }

    #[test]
    fn only_localhost_stays_on_loopback() {
        let listens = |text: &str| text.parse::<Address>().expect(text).to_listen().to_string();
        assert_eq!(listens("node-1:9001"), "[::]:9001");
        assert_eq!(listens("localhost:9001"), "127.0.0.1:9001");
        assert_eq!(listens("LocalHost.:9001"), "127.0.0.1:9001");
        assert_eq!(listens("10.0.0.1:9001"), "10.0.0.1:9001");
    }
}

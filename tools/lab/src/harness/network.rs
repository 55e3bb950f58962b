//! The proxies of a cluster: one for each ordered pair of nodes, and one in front of each node for its clients.
//!
//! Each pair of nodes has two one-way streams, each written by the node that opened it. Cutting the way from A to B
//! stops A's messages. B's messages still reach A. On a real network B would soon stall too, because TCP gets no
//! acknowledgements. This cut is harder for a consensus algorithm.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tercet::host::ports::free_addresses;

use super::proxy::{Direction, LinkId, Proxy, Traffic};

#[derive(Clone, Copy)]
struct Link {
    id: LinkId,
    address: SocketAddr,
}

/// All links of a cluster. At first everything passes.
pub struct Network {
    proxy: Proxy,
    /// By the node that connects and the node that accepts.
    peers: BTreeMap<(u16, u16), Link>,
    clients: BTreeMap<u16, Link>,
}

impl Network {
    /// Starts proxies for these nodes: id, client address, peer address.
    ///
    /// # Errors
    /// The system refuses a socket or the thread.
    pub fn start(nodes: &[(u16, SocketAddr, SocketAddr)]) -> io::Result<Self> {
        let proxy = Proxy::start()?;
        let mut addresses = free_addresses(nodes.len() * nodes.len())?.into_iter();
        let mut add = |target: SocketAddr| {
            let address = addresses.next().ok_or_else(|| io::Error::other("too few addresses"))?;
            Ok::<Link, io::Error>(Link { id: proxy.add(address, target)?, address })
        };
        let mut peers = BTreeMap::new();
        let mut clients = BTreeMap::new();
        for (to, client, peer) in nodes {
            clients.insert(*to, add(*client)?);
            for (from, _, _) in nodes.iter().filter(|(from, _, _)| from != to) {
                peers.insert((*from, *to), add(*peer)?);
            }
        }
        Ok(Self { proxy, peers, clients })
    }

    /// The address at which `from` reaches `to`.
    #[must_use]
    pub fn peer_address(&self, from: u16, to: u16) -> Option<SocketAddr> {
        self.peers.get(&(from, to)).map(|link| link.address)
    }

    #[must_use]
    pub fn client_address(&self, node: u16) -> Option<SocketAddr> {
        self.clients.get(&node).map(|link| link.address)
    }

    /// Changes the treatment of everything that `from` sends to `to`, on both streams.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn set_way(&self, from: u16, to: u16, traffic: Traffic) -> io::Result<()> {
        if let Some(own) = self.peers.get(&(from, to)) {
            self.proxy.set(own.id, Direction::Forward, traffic)?;
        }
        if let Some(others) = self.peers.get(&(to, from)) {
            self.proxy.set(others.id, Direction::Backward, traffic)?;
        }
        Ok(())
    }

    /// Changes the treatment of both directions between two nodes.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn set_pair(&self, one: u16, other: u16, traffic: Traffic) -> io::Result<()> {
        self.set_way(one, other, traffic)?;
        self.set_way(other, one, traffic)
    }

    /// Changes the treatment of both directions between a node and its clients.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn set_clients(&self, node: u16, traffic: Traffic) -> io::Result<()> {
        let Some(link) = self.clients.get(&node) else { return Ok(()) };
        self.proxy.set(link.id, Direction::Forward, traffic)?;
        self.proxy.set(link.id, Direction::Backward, traffic)
    }

    /// Cuts a node off from all others, and also from its clients if `with_clients` is true.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn isolate(&self, node: u16, with_clients: bool) -> io::Result<()> {
        // Clients first: no acknowledgement may leave after the cut has begun.
        if with_clients {
            self.set_clients(node, Traffic::Cut)?;
        }
        for other in self.nodes().filter(|other| *other != node) {
            self.set_pair(node, other, Traffic::Cut)?;
        }
        Ok(())
    }

    /// Makes a node refuse connections from peers and clients. With `reset`, existing ones are reset. Without it they
    /// stay until the node itself ends them.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn refuse_node(&self, node: u16, reset: bool) -> io::Result<()> {
        self.links_to(node).try_for_each(|link| self.proxy.refuse(link.id, reset))
    }

    /// Makes a node refuse connections from clients.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn refuse_clients(&self, node: u16) -> io::Result<()> {
        self.clients.get(&node).map_or(Ok(()), |link| self.proxy.refuse(link.id, true))
    }

    /// Accepts connections again after [`refuse_node`](Self::refuse_node) or
    /// [`refuse_clients`](Self::refuse_clients).
    ///
    /// # Errors
    /// Another process has taken a port.
    pub fn listen_node(&self, node: u16) -> io::Result<()> {
        self.links_to(node).try_for_each(|link| self.proxy.listen(link.id))
    }

    /// Ends all cuts and delays. Links that refuse connections still do so.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn heal(&self) -> io::Result<()> {
        for link in self.peers.values().chain(self.clients.values()) {
            self.proxy.set(link.id, Direction::Forward, Traffic::Pass)?;
            self.proxy.set(link.id, Direction::Backward, Traffic::Pass)?;
        }
        Ok(())
    }

    /// Delays both directions between all pairs of nodes.
    ///
    /// # Errors
    /// The proxy has failed.
    pub fn delay_all(&self, delay: Duration) -> io::Result<()> {
        for (from, to) in self.peers.keys() {
            self.set_way(*from, *to, Traffic::Delay(delay))?;
        }
        Ok(())
    }

    fn nodes(&self) -> impl Iterator<Item = u16> + '_ {
        self.clients.keys().copied()
    }

    fn links_to(&self, node: u16) -> impl Iterator<Item = &Link> {
        let peers = self.peers.iter().filter(move |((_, to), _)| *to == node).map(|(_, link)| link);
        peers.chain(self.clients.get(&node))
    }
}

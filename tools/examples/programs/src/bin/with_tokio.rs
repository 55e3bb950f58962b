//! Uses Tercet in a tokio program: `TERCET_SERVERS=127.0.0.1:9001 cargo run --bin with_tokio`
//!
//! A client needs no thread here. Its descriptor is readable whenever it has something to do.

use std::error::Error;
use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use tercet::{Client, Cluster, Event, StartAt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const EVENTS: u64 = 1000;

/// A publisher or a subscriber that tokio waits for.
struct Async<C: Client + AsRawFd>(AsyncFd<C>);

impl<C: Client + AsRawFd> Async<C> {
    fn new(client: C) -> io::Result<Self> {
        // SAFETY: a client keeps the same open descriptor for as long as it lives.
        Ok(Self(unsafe { AsyncFd::register_with_interest(client, Interest::READABLE) }?))
    }

    /// Waits until the client has something to do. Then call its `poll` or `next` with a timeout of zero.
    async fn ready(&mut self) -> Result<&mut C, Box<dyn Error>> {
        // A client that always has work would otherwise keep all other tasks from running.
        tokio::task::coop::consume_budget().await;
        if !tercet::arm(self.0.get_mut())? {
            self.0.readable().await?.clear_ready();
        }
        Ok(self.0.get_mut())
    }
}

async fn publish(cluster: &Cluster) -> Result<(), Box<dyn Error>> {
    // Opening waits for a leader, so a busy program does it in `spawn_blocking`.
    let mut publisher = Async::new(cluster.publisher("tokio")?)?;
    let mut sent = 0;
    let mut acknowledged = 0;
    while acknowledged < EVENTS {
        // Returns `None` instead of waiting.
        while sent < EVENTS
            && publisher.0.get_mut().try_send(Event::new("tokio", &sent.to_string()))?.is_some()
        {
            sent += 1;
        }
        acknowledged += publisher.ready().await?.poll(Duration::ZERO)?.count() as u64;
    }
    println!("{acknowledged} events acknowledged");
    Ok(())
}

async fn subscribe(cluster: &Cluster) -> Result<(), Box<dyn Error>> {
    let mut subscriber = Async::new(cluster.subscribe(StartAt::Earliest, "tokio")?)?;
    let mut received = 0;
    while received < EVENTS {
        if let Some(event) = subscriber.ready().await?.next(Duration::ZERO)? {
            assert_eq!(event.body, received.to_string().as_bytes());
            received += 1;
        }
    }
    println!("{received} events received");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?;
    tokio::try_join!(publish(&cluster), subscribe(&cluster))?;
    Ok(())
}

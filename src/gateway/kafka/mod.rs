//! `tercet kafka`: Kafka's protocol, and a gateway that answers it as an ordinary client of the cluster.

pub mod gateway;
pub mod wire;

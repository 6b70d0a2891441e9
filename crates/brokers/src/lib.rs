//! Queues on message brokers, which have no locks and no keys. Each has a cargo feature.
//!
//! This crate is an implementation detail: programs depend on `althing`.
//!
//! On a topic, exchange or subject that the URL names, an engine stores no state: `broker/existing`
//! keeps attempts and order in the consumer's memory.

#[cfg(feature = "amqp")]
mod amqp;
#[cfg(any(feature = "amqp", feature = "kafka", feature = "nats"))]
mod broker;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;

#[cfg(feature = "amqp")]
pub use amqp::open as open_amqp;
#[cfg(feature = "kafka")]
pub use kafka::open as open_kafka;
#[cfg(feature = "nats")]
pub use nats::open as open_nats;

//! Message brokers: RabbitMQ between processes, and in-memory queues within one.
//!
//! Both implement the engine's `Broker` port and pass the same conformance suite. They contain no
//! rules about tasks or steps. Step messages are only wake-ups: the store records which steps are
//! ready, so a lost or duplicate message causes at most a delay.

pub mod in_process;
mod limits;
pub mod rabbitmq;

pub use limits::BODY_BYTES_MAX;
pub use limits::SHORT_STRING_BYTES_MAX;

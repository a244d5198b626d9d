//! RabbitMQ faults.
//!
//! Each test starts a private node. That takes seconds, so a test runs several scenarios in a row.

mod broken_queues;
mod cancelled_consumers;
mod cancelled_tasks;
mod cluster;
mod consumer_timeout;
mod invalid_messages;
mod node_list;
mod restarts;
mod sdk_workers;
mod unresponsive;

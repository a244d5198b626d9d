//! The engine, workers and schedulers on Redis and RabbitMQ.

mod cost;
mod dispatch;
mod repairs;

//! TLS, secure defaults and the handling of secrets.

mod amqp_tls;
pub mod ca_certificates;
mod exposure;
mod redis_tls;
mod sign_in;

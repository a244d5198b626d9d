//! RabbitMQ options and connection setup.

use std::time::Duration;

use clap::Args;
use standfast_brokers::rabbitmq::{PREFIX, RabbitBroker, RabbitSettings, RabbitSettingsError};
use standfast_engine::ports::BrokerError;

use crate::failure::CliError;

/// How long a command waits for the broker.
const WAIT: Duration = Duration::from_secs(5);

/// RabbitMQ connection options.
#[derive(Args, Clone, Debug)]
pub struct BrokerArgs {
    /// RabbitMQ URL, such as amqp://user:password@host:5672/%2f. For a cluster, repeat the option
    /// or separate the URLs of its nodes with commas
    #[arg(long, env = "STANDFAST_AMQP", value_name = "URL", hide_env_values = true)]
    #[arg(required = true)]
    amqp: Vec<String>,
    /// Prefix for RabbitMQ exchange and queue names
    #[arg(long, env = "STANDFAST_AMQP_PREFIX", hide_env_values = true, value_name = "NAME")]
    #[arg(default_value = PREFIX)]
    amqp_prefix: String,
}

/// RabbitMQ connection options, for commands that also work without a broker.
#[derive(Args, Clone, Debug)]
pub struct AnyBrokerArgs {
    /// RabbitMQ URL, such as amqp://user:password@host:5672/%2f. For a cluster, repeat the option
    /// or separate the URLs of its nodes with commas
    #[arg(long, env = "STANDFAST_AMQP", value_name = "URL", hide_env_values = true)]
    amqp: Vec<String>,
    /// Prefix for RabbitMQ exchange and queue names
    #[arg(long, env = "STANDFAST_AMQP_PREFIX", hide_env_values = true, value_name = "NAME")]
    #[arg(default_value = PREFIX)]
    amqp_prefix: String,
}

impl AnyBrokerArgs {
    /// Returns the broker, if one was named.
    pub fn named(&self) -> Option<BrokerArgs> {
        let Self { amqp, amqp_prefix } = self.clone();
        (!amqp.is_empty()).then_some(BrokerArgs { amqp, amqp_prefix })
    }
}

/// Reads the settings.
pub fn settings(args: &BrokerArgs) -> Result<RabbitSettings, RabbitSettingsError> {
    RabbitSettings::parse(&args.amqp.join(","))?.with_prefix(&args.amqp_prefix)
}

/// Connects and declares the shared topology, with a short timeout.
pub async fn connect(args: &BrokerArgs) -> Result<RabbitBroker, CliError> {
    let settings = settings(args).map_err(|fault| CliError::usage(format!("failed to {fault}")))?;
    let place = settings.address();
    RabbitBroker::connect(settings, Some(WAIT))
        .await
        .map_err(|error| failure(error).and(format!("broker address: {place}")))
}

/// Converts a broker error.
pub fn failure(error: BrokerError) -> CliError {
    CliError::new(format!("failed to {error}"))
}

#[cfg(test)]
mod tests {
    use standfast_brokers::rabbitmq::{REASON_HEADER, REJECTED_AT_HEADER, ROUTING_KEY_HEADER};
    use standfast_domain::ids::Queue;
    use standfast_protocol::amqp;

    use super::*;

    /// The broker and protocol crates do not depend on each other, so they are compared here.
    #[test]
    fn the_brokers_names_are_the_protocols() {
        let settings = RabbitSettings::parse("amqp://localhost/%2f").unwrap();
        let names = settings.names();
        let queue = Queue::new("q").unwrap();
        assert_eq!(names.exchange(), amqp::EXCHANGE);
        assert_eq!(names.intake(), amqp::INTAKE_QUEUE);
        assert_eq!(names.rejected(), amqp::REJECTED_QUEUE);
        assert_eq!(names.steps(&queue), amqp::steps_queue("q"));
        assert_eq!(REASON_HEADER, amqp::PROBLEM_HEADER);
        assert_eq!(REJECTED_AT_HEADER, amqp::REJECTED_AT_HEADER);
        assert_eq!(ROUTING_KEY_HEADER, amqp::ROUTING_KEY_HEADER);
    }
}

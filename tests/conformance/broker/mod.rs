//! The contract of the `Broker` port, tested on every implementation.
//!
//! Most cases use a unique prefix on the broker at `STANDFAST_TEST_AMQP`. Cases that inject faults
//! start a private RabbitMQ node.

mod broken_queues;
mod cases;
mod faults;
mod support;
mod topology;

/// Runs each named case of `cases` on every broker.
macro_rules! on_each_broker {
    ($($case:ident)*) => {
        mod in_process {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $case() {
                    let rig = super::support::BrokerUnderTest::in_process();
                    super::support::run(&rig, super::cases::$case(&rig)).await;
                }
            )*
        }
        mod rabbitmq {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $case() {
                    let rig = super::support::BrokerUnderTest::rabbit().await;
                    super::support::run(&rig, super::cases::$case(&rig)).await;
                }
            )*
        }
    };
}

on_each_broker! {
    published_messages_arrive_intact
    one_consumer_sees_a_queue_in_order
    no_more_than_the_prefetch_is_under_way
    deliveries_may_be_ended_in_any_order
    closing_hands_back_what_is_not_acknowledged
    dropping_hands_back_what_is_not_acknowledged
    a_stopped_subscription_returns_undelivered_messages
    a_dead_letter_goes_to_the_dead_steps
    depth_counts_messages_and_consumers
    competing_consumers_share_without_overlap
    a_reply_needs_a_queue
    a_thousand_publishers_at_once_are_all_confirmed
    names_of_255_bytes_pass_and_256_are_refused
    a_cancelled_wait_loses_nothing
    a_closed_subscription_ends
    control_messages_reach_all_subscribers
    dropped_listeners_cost_nothing
    a_flood_of_control_messages_keeps_the_newest
    health_is_connected_and_without_fault
}

//! Quorum queues whose server process is lost. Step queues are recreated automatically; other
//! queues are left to an operator.

use std::time::Duration;

use standfast_brokers::rabbitmq::RabbitBroker;
use standfast_engine::ports::{
    Broker, BrokerError, MessageDestination, MessageSource, Subscription,
};
use standfast_tests::length;
use standfast_tests::private_rabbit::PrivateRabbit;

use super::support::{
    BOUND, RabbitUnderTest, connect, id_of_next, message, other_queue, publish_one, take, until,
    work_queue,
};

/// Refusals over ten seconds, with pauses that grow to ten.
const RENEWED: Duration = Duration::from_secs(60);
/// Three silences of twenty seconds, and a deletion that the server does not answer.
const RENEWED_FROM_SILENCE: Duration = Duration::from_secs(110);

async fn subscribe(broker: &RabbitBroker, source: MessageSource) -> Box<dyn Subscription> {
    broker.subscribe(source, 5).await.unwrap()
}

async fn faults(broker: &RabbitBroker) -> String {
    broker.health().await.faults.join("\n")
}

/// Publishes one message and takes it through one of two subscriptions to the queue `work`.
async fn passes(
    rabbit: &RabbitUnderTest,
    subscriptions: &mut [Box<dyn Subscription>; 2],
    id: &str,
) {
    let published =
        publish_one(&rabbit.broker, message(MessageDestination::Steps(work_queue()), id), BOUND);
    published.await.unwrap();
    let [one, two] = subscriptions;
    let (found, delivery) = tokio::select! {
        found = id_of_next(one) => found,
        found = id_of_next(two) => found,
    };
    assert_eq!(found, id);
    assert!(delivery.acker.ack().await);
}

/// One after the other on one node. A server that hangs is told from a silent broker only after a
/// minute, which is for long runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_step_queue_is_recreated_but_the_intake_queue_is_not() {
    let node = PrivateRabbit::start(&[]).await;
    an_intake_is_named_and_left_to_a_person(&node).await;
    a_step_queue_is_declared_anew_beside_one_that_is_well(&node).await;
    if length::is_long() {
        a_step_queue_whose_server_hangs_is_declared_anew(&node).await;
    }
}

/// Two processes take from a queue whose server is lost, and from one that is well. The lost one
/// is declared anew, the other keeps its consumers meanwhile, and a restart of the broker, which
/// RabbitMQ 3.10 remembers the lost server over, brings the fault not back.
async fn a_step_queue_is_declared_anew_beside_one_that_is_well(node: &PrivateRabbit) {
    let rabbit = RabbitUnderTest::connect(&node.url()).await;
    let second = connect(&rabbit.url, &rabbit.prefix).await;
    let well = subscribe(&rabbit.broker, MessageSource::Steps(other_queue())).await;
    let mut lost = [
        subscribe(&rabbit.broker, MessageSource::Steps(work_queue())).await,
        subscribe(&second, MessageSource::Steps(work_queue())).await,
    ];
    passes(&rabbit, &mut lost, "before").await;
    node.drop_queue_servers(&[&rabbit.steps(&work_queue())]).await;
    let name = rabbit.steps(&work_queue());
    until("health names the queue and the fault", RENEWED, || async {
        let faults = faults(&rabbit.broker).await;
        faults.contains(&name)
            && faults.contains("INTERNAL_ERROR")
            && faults.contains("will be recreated")
    })
    .await;
    let reconnections = rabbit.broker.counters().reconnections;
    until("all are subscribed", RENEWED, || async {
        well.is_subscribed() && lost.iter().all(|subscription| subscription.is_subscribed())
    })
    .await;
    let done = || rabbit.broker.counters().recreations + second.counters().recreations;
    assert!((1..=2).contains(&done()), "declared anew by whoever notices: {}", done());
    // The first refusal may be noticed before the connection that it cost is made again, and
    // that for publishing may come back later than the other.
    let more = rabbit.broker.counters().reconnections - reconnections;
    assert!(more <= 2, "the others kept their connection: {more} more");
    passes(&rabbit, &mut lost, "after").await;
    assert_eq!(faults(&rabbit.broker).await, "");

    let before = (done(), rabbit.broker.counters().resubscriptions);
    node.rabbitmqctl(&["stop_app"]).await;
    node.rabbitmqctl(&["start_app"]).await;
    until("all are subscribed after a restart", RENEWED, || async {
        let again = rabbit.broker.counters().resubscriptions >= before.1 + 2;
        again && lost.iter().all(|subscription| subscription.is_subscribed())
    })
    .await;
    assert_eq!(done(), before.0, "it is well for good");
    passes(&rabbit, &mut lost, "restarted").await;
}

/// The server is there and says nothing; that is told from a broker that says nothing.
async fn a_step_queue_whose_server_hangs_is_declared_anew(node: &PrivateRabbit) {
    let rabbit = RabbitUnderTest::connect(&node.url()).await;
    let mut subscription = subscribe(&rabbit.broker, MessageSource::Steps(work_queue())).await;
    node.hang_queue_server(&rabbit.steps(&work_queue())).await;
    node.rabbitmqctl(&["close_all_connections", "drill"]).await;
    until("the loss is noticed", BOUND, || async { !subscription.is_subscribed() }).await;
    let message = || message(MessageDestination::Steps(work_queue()), "m");
    let unanswered = publish_one(&rabbit.broker, message(), Duration::from_secs(2)).await;
    assert!(matches!(unanswered, Err(BrokerError::Unavailable(_))), "{unanswered:?}");
    until("subscribed again", RENEWED_FROM_SILENCE, || async { subscription.is_subscribed() })
        .await;
    assert_eq!(rabbit.broker.counters().recreations, 1);
    publish_one(&rabbit.broker, message(), BOUND).await.unwrap();
    assert_eq!(take(&mut subscription, 1).await, ["m"]);
}

/// What people sent may be in the intake: it is not touched before a person says so.
async fn an_intake_is_named_and_left_to_a_person(node: &PrivateRabbit) {
    let rabbit = RabbitUnderTest::connect(&node.url()).await;
    let intake = subscribe(&rabbit.broker, MessageSource::Intake).await;
    let steps = subscribe(&rabbit.broker, MessageSource::Steps(work_queue())).await;
    let name = rabbit.broker.settings().names().intake();
    // Both at once: as soon as the step queue is given up, so would the intake be.
    node.drop_queue_servers(&[&name, &rabbit.steps(&work_queue())]).await;
    until("the step queue is declared anew", RENEWED, || async { steps.is_subscribed() }).await;
    let command = format!("rabbitmqctl delete_queue {name}");
    until("health says what to run", BOUND, || async {
        faults(&rabbit.broker).await.contains(&command)
    })
    .await;
    assert!(!intake.is_subscribed());
    assert_eq!(rabbit.broker.counters().recreations, 1, "of the step queue alone");
    node.rabbitmqctl(&["delete_queue", &name]).await;
    until("the intake is declared and consumed", RENEWED, || async { intake.is_subscribed() })
        .await;
    assert_eq!(faults(&rabbit.broker).await, "");
}

//! The RabbitMQ adapter under restarts, alarms and lost connections, on a private node.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use standfast_brokers::rabbitmq::{RabbitBroker, RabbitSettings};
use standfast_engine::ports::{
    Broker, BrokerError, MessageDestination, MessageSource, Subscription, Topic,
};
use standfast_tests::private_rabbit::PrivateRabbit;
use tokio::time::{Instant, timeout};

use super::support::{
    BOUND, RabbitUnderTest, id_of_next, message, next, publish_one, steps, take, until, work_queue,
};

/// Within this, everything works again once the broker is back.
const HEALED: Duration = Duration::from_secs(60);

/// Makes a case of what the node goes through, with a prefix of its own.
macro_rules! case {
    ($name:ident, |$rabbit:ident, $node:ident| $body:block) => {
        async fn $name($node: &PrivateRabbit) {
            println!("{}", stringify!($name));
            let $rabbit = RabbitUnderTest::connect(&$node.url()).await;
            $body
        }
    };
}

/// All of them on one node, one after the other: each does it harm, and a start takes seconds.
/// The last name that was printed is that of the case that failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_adapter_detects_and_recovers_from_broker_faults() {
    let node = PrivateRabbit::start(&[]).await;
    a_stopped_and_started_broker_gets_its_consumers_back(&node).await;
    connections_closed_over_and_over_come_back(&node).await;
    a_listener_that_was_cut_off_is_told_to_look_and_hears_again(&node).await;
    a_deleted_queue_is_declared_and_consumed_again(&node).await;
    a_consumer_that_the_broker_cancels_comes_back_and_loses_nothing(&node).await;
    a_limit_of_the_broker_is_named_and_waited_for(&node).await;
    a_queue_deleted_over_and_over_is_not_declared_just_as_often(&node).await;
    a_late_acknowledgement_does_not_count(&node).await;
    an_alarm_bounds_publishing_and_lets_acknowledgements_through(&node).await;
    a_frozen_broker_holds_nobody_beyond_the_bound(&node).await;
    a_killed_broker_keeps_what_it_confirmed(&node).await;
}

async fn subscribe(rabbit: &RabbitUnderTest, prefetch: u16) -> Box<dyn Subscription> {
    rabbit.broker.subscribe(MessageSource::Steps(work_queue()), prefetch).await.unwrap()
}

/// Publishes, with the same id each time, until the broker takes it.
async fn publish_until_taken(rabbit: &RabbitUnderTest, number: usize) {
    until("the broker takes messages again", HEALED, || async {
        let message = steps(number..number + 1).remove(0);
        publish_one(&rabbit.broker, message, Duration::from_secs(2)).await.is_ok()
    })
    .await;
}

/// Takes deliveries until `id` comes; earlier ones are repeats of earlier messages.
async fn take_until(subscription: &mut Box<dyn Subscription>, id: &str) {
    let deadline = Instant::now() + HEALED;
    loop {
        assert!(Instant::now() < deadline, "`{id}` comes in time");
        let (found, delivery) = id_of_next(subscription).await;
        delivery.acker.ack().await;
        if found == id {
            return;
        }
    }
}

case!(a_stopped_and_started_broker_gets_its_consumers_back, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 5).await;
    node.rabbitmqctl(&["stop_app"]).await;
    until("the loss is noticed", BOUND, || async { !subscription.is_subscribed() }).await;
    let refused = publish_one(&rabbit.broker, steps(0..1).remove(0), Duration::from_secs(1)).await;
    assert!(matches!(refused, Err(BrokerError::Unavailable(_))), "{refused:?}");
    let health = rabbit.broker.health().await;
    assert!(!health.connected && !health.faults.is_empty(), "{health:?}");
    node.rabbitmqctl(&["start_app"]).await;
    until("subscribed again", HEALED, || async { subscription.is_subscribed() }).await;
    publish_until_taken(&rabbit, 1).await;
    take_until(&mut subscription, "m1").await;
    let counters = rabbit.broker.counters();
    assert!(counters.resubscriptions >= 1 && counters.reconnections >= 2, "{counters:?}");
    assert_eq!(rabbit.broker.health().await.faults, Vec::<String>::new());
});

case!(connections_closed_over_and_over_come_back, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 5).await;
    for number in 0..4 {
        node.rabbitmqctl(&["close_all_connections", "drill"]).await;
        publish_until_taken(&rabbit, number).await;
        take_until(&mut subscription, &format!("m{number}")).await;
    }
    until("subscribed at the end", HEALED, || async { subscription.is_subscribed() }).await;
    let consumers =
        || async { rabbit.broker.depth(&work_queue()).await.is_ok_and(|d| d.consumers == 1) };
    until("exactly one consumer is left", HEALED, consumers).await;
});

case!(a_listener_that_was_cut_off_is_told_to_look_and_hears_again, |rabbit, node| {
    let source = MessageSource::Control { topic: Topic::Cancellations, listener: "w-1".to_owned() };
    let mut listener = rabbit.broker.subscribe(source, 10).await.unwrap();
    for round in 0..3 {
        node.rabbitmqctl(&["close_all_connections", "drill"]).await;
        // Words until one comes back: those that are said meanwhile are lost, and may be.
        let (word, deadline) = (Bytes::from(format!("{round}")), Instant::now() + HEALED);
        let mut heard: Vec<Bytes> = Vec::new();
        while heard.last() != Some(&word) {
            assert!(Instant::now() < deadline, "the word is heard again: {heard:?}");
            rabbit.broker.notify_listeners(Topic::Cancellations, word.clone());
            let next = timeout(Duration::from_millis(200), listener.next()).await;
            if let Ok(Some(delivery)) = next {
                delivery.acker.ack().await;
                heard.push(delivery.body);
            }
        }
        let looked = heard.iter().position(Bytes::is_empty);
        assert!(looked.is_some_and(|at| at + 1 < heard.len()), "told to look first: {heard:?}");
    }
    assert_eq!(rabbit.broker.health().await.faults, Vec::<String>::new());
});

case!(a_killed_broker_keeps_what_it_confirmed, |rabbit, node| {
    publish_until_taken(&rabbit, 50).await;
    // The broker writes its directory of queues with a delay: a queue is safe from a kill once
    // its node has been stopped in order. What is tried here is the messages.
    node.rabbitmqctl(&["stop_app"]).await;
    node.rabbitmqctl(&["start_app"]).await;
    publish_until_taken(&rabbit, 50).await;
    for answer in rabbit.broker.publish(steps(0..50), BOUND).await {
        answer.unwrap();
    }
    let mut subscription = subscribe(&rabbit, 10).await;
    let (_, held) = id_of_next(&mut subscription).await;
    let ready = || async { rabbit.broker.depth(&work_queue()).await.unwrap().ready >= 40 };
    until("the queue holds the messages", BOUND, ready).await;
    node.signal("-9");
    until("the loss is noticed", BOUND, || async { !subscription.is_subscribed() }).await;
    assert!(!held.acker.ack().await, "an acknowledgement to a dead broker does not count");
    node.start_and_wait().await;
    until("subscribed again", HEALED, || async { subscription.is_subscribed() }).await;
    let mut missing: BTreeSet<String> = (0..50).map(|number| format!("m{number}")).collect();
    while !missing.is_empty() {
        missing.remove(&take(&mut subscription, 1).await[0]);
    }
});

case!(a_deleted_queue_is_declared_and_consumed_again, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 5).await;
    let before = rabbit.broker.counters().resubscriptions;
    node.rabbitmqctl(&["delete_queue", &rabbit.steps(&work_queue())]).await;
    until("subscribed again", HEALED, || async {
        subscription.is_subscribed() && rabbit.broker.counters().resubscriptions > before
    })
    .await;
    publish_until_taken(&rabbit, 0).await;
    take_until(&mut subscription, "m0").await;
    // The same arguments as ever: a declaration with ours passes.
    rabbit.broker.declare(&work_queue()).await.unwrap();
});

// The channel is kept, so what was taken over it can be acked over it, and only that.
case!(a_consumer_that_the_broker_cancels_comes_back_and_loses_nothing, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 3).await;
    for answer in rabbit.broker.publish(steps(0..3), BOUND).await {
        answer.unwrap();
    }
    let (id, taken) = id_of_next(&mut subscription).await;
    let all_given = || async { rabbit.broker.depth(&work_queue()).await.unwrap().ready == 0 };
    until("the others are given too", BOUND, all_given).await;
    node.cancel_consumers(&rabbit.steps(&work_queue())).await;
    until("subscribed again", BOUND, || async {
        subscription.is_subscribed() && rabbit.broker.counters().resubscriptions == 1
    })
    .await;
    let mut rest = take(&mut subscription, 2).await;
    rest.push(id);
    rest.sort_unstable();
    assert_eq!(rest, ["m0", "m1", "m2"], "nobody had taken the other two");
    assert!(taken.acker.ack().await, "its channel lives");
    let consumers = || async { rabbit.broker.depth(&work_queue()).await.unwrap().consumers == 1 };
    until("the broker has let go of the cancelled one", BOUND, consumers).await;
    let counters = rabbit.broker.counters();
    assert_eq!((counters.reconnections, counters.acks_lost), (0, 0));
});

case!(a_limit_of_the_broker_is_named_and_waited_for, |rabbit, node| {
    let limit = async |limits: &str| node.rabbitmqctl(&["set_vhost_limits", limits]).await;
    limit(r#"{"max-connections": 0, "max-queues": 0}"#).await;
    let settings = || RabbitSettings::parse(&rabbit.url).unwrap().with_prefix(&rabbit.prefix);
    let late = RabbitBroker::connect(settings().unwrap(), Some(Duration::from_secs(1))).await.err();
    let said = format!("{late:?}");
    assert!(said.contains("raise the limit") && said.contains("(0) is reached"), "{said}");
    let waiting = RabbitBroker::connect(settings().unwrap(), None).await.unwrap();
    until("health names the limit", BOUND, || async {
        waiting.health().await.faults.join(" ").contains("raise the limit")
    })
    .await;
    let declared = rabbit.broker.declare(&work_queue()).await;
    assert!(matches!(&declared, Err(BrokerError::Topology(said)) if said.contains("broker limit")));
    node.rabbitmqctl(&["clear_vhost_limits"]).await;
    until("there is room", HEALED, || async { waiting.health().await.connected }).await;
    rabbit.broker.declare(&work_queue()).await.unwrap();
});

case!(a_queue_deleted_over_and_over_is_not_declared_just_as_often, |rabbit, node| {
    let subscription = subscribe(&rabbit, 5).await;
    let (raw, name) = (rabbit.raw().await, rabbit.steps(&work_queue()));
    let began = Instant::now();
    let mut deleted = 0;
    while began.elapsed() < Duration::from_secs(4) {
        raw.delete_queue(&name).await;
        deleted += 1;
        until("subscribed again", HEALED, || async {
            subscription.is_subscribed() && rabbit.broker.counters().resubscriptions == deleted
        })
        .await;
    }
    // The pauses grow from a tenth of a second, so few of them fit.
    assert!(deleted <= 8, "declared {deleted} times in {:?}", began.elapsed());
    until("subscribed at the end", HEALED, || async { subscription.is_subscribed() }).await;
});

case!(a_late_acknowledgement_does_not_count, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 1).await;
    publish_until_taken(&rabbit, 0).await;
    let late = next(&mut subscription).await;
    node.rabbitmqctl(&["close_all_connections", "drill"]).await;
    until("the loss is noticed", BOUND, || async { rabbit.broker.counters().resubscriptions >= 1 })
        .await;
    assert!(!late.acker.ack().await, "the channel of that delivery is gone");
    assert_eq!(take(&mut subscription, 1).await, ["m0"], "and so it comes again");
    assert_eq!(rabbit.broker.counters().acks_lost, 1);
});

case!(an_alarm_bounds_publishing_and_lets_acknowledgements_through, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 1).await;
    publish_until_taken(&rabbit, 0).await;
    let held = next(&mut subscription).await;
    node.rabbitmqctl(&["set_vm_memory_high_watermark", "0.00001"]).await;
    let bound = Duration::from_secs(1);
    let blocked = message(MessageDestination::Steps(work_queue()), "blocked");
    until("the alarm holds publishers", BOUND, || async {
        publish_one(&rabbit.broker, blocked.clone(), bound).await.is_err()
    })
    .await;
    until("health names the alarm", BOUND, || async {
        let health = rabbit.broker.health().await;
        health.blocked.is_some() && !health.connected
    })
    .await;
    for _ in 0..3 {
        let answer = timeout(BOUND, publish_one(&rabbit.broker, blocked.clone(), bound)).await;
        assert!(matches!(answer, Ok(Err(BrokerError::Unavailable(_)))), "{answer:?}");
    }
    assert_eq!(
        timeout(BOUND, held.acker.ack()).await,
        Ok(true),
        "acknowledgements have their own connection"
    );
    node.rabbitmqctl(&["set_vm_memory_high_watermark", "0.4"]).await;
    publish_until_taken(&rabbit, 1).await;
    take_until(&mut subscription, "m1").await;
    assert_eq!(rabbit.broker.health().await.blocked, None);
});

case!(a_frozen_broker_holds_nobody_beyond_the_bound, |rabbit, node| {
    let mut subscription = subscribe(&rabbit, 1).await;
    publish_until_taken(&rabbit, 0).await;
    take_until(&mut subscription, "m0").await;
    node.signal("-STOP");
    let bound = Duration::from_secs(2);
    let answers = rabbit.broker.publish(steps(1..200), bound).await;
    node.signal("-CONT");
    let lost =
        |answer: &Result<(), BrokerError>| matches!(answer, Err(BrokerError::Unavailable(_)));
    assert!(answers.iter().all(lost), "{:?}", answers.iter().find(|answer| !lost(answer)));
    publish_until_taken(&rabbit, 200).await;
    take_until(&mut subscription, "m200").await;
});

//! Results over RabbitMQ, and mistakes in the broker's URL.

use lapin::options::{BasicGetOptions, QueueDeclareOptions};
use serde_json::Value;
use standfast_protocol::problem::ProblemKind;
use standfast_sdk::{AmqpPublisher, ResultError};
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait::{self, WAIT_MAX};

use super::proxy::{Mode, Proxy};
use crate::dev_server::{Dev, Running, plan, signal_plan, worker};

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_receives_results_across_a_lost_connection() -> Result<(), ResultError> {
    let own = ServiceInstallation::start("30s").await;
    let _processes = [own.start_api().await, own.start_process(&["scheduler"])];
    own.wait_for_intake().await;
    let client = own.client();
    let worker = Running::start(worker(&own.url(), &own.token), &client).await;
    let mut url = reqwest::Url::parse(&own.amqp).unwrap();
    let broker = format!("{}:{}", url.host_str().unwrap(), url.port().unwrap_or(5672));
    let proxy = Proxy::start(&broker, Mode::Forward).await;
    url.set_host(Some("127.0.0.1")).unwrap();
    url.set_port(reqwest::Url::parse(&proxy.url).unwrap().port()).unwrap();
    let publisher = AmqpPublisher::new(url.as_str())?.exchange(&own.namespace.prefix);
    let publisher = publisher.token(format!("{}\n", own.token));

    let interrupt = async {
        let newest = async || client.list(&Default::default()).await.unwrap().tasks.pop();
        let task = client.task::<()>(wait::until("the task", newest).await.id);
        proxy.switch(Mode::Forward);
        task.signal("go", 5).await.unwrap();
    };
    assert_eq!(tokio::join!(publisher.call::<u32>(signal_plan(), WAIT_MAX), interrupt).0?, 5);
    let failed = publisher.call::<i64>(plan("parse", "x"), WAIT_MAX).await.unwrap_err();
    assert!(failed.stack().unwrap().contains("bad amount"), "{failed:?}");
    for (plan, kind) in [
        (plan("unknown", 1), ProblemKind::InvalidPlan),
        (plan("echo", "x".repeat(300 << 10)), ProblemKind::TooLarge),
    ] {
        let error = publisher.call::<()>(plan, WAIT_MAX).await.unwrap_err();
        assert!(
            matches!(&error, ResultError::Request(it) if it.problem() == Some(kind)),
            "{error}"
        );
    }

    let connection = lapin::Connection::connect(&own.amqp, Default::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let options = QueueDeclareOptions { exclusive: true, ..Default::default() };
    let queue = channel.queue_declare("".into(), options, Default::default()).await.unwrap();
    publisher.results_to(queue.name().as_str()).submit(plan("parse", "7")).await?;
    let get = || channel.basic_get(queue.name().clone(), BasicGetOptions { no_ack: true });
    let message = wait::until("the result", async || get().await.unwrap()).await;
    assert_eq!(serde_json::from_slice::<Value>(&message.data).unwrap()["result"]["output"], 7);
    worker.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_vhost_or_password_is_not_retried() {
    let dev = Dev::start().await;
    let [mut vhost, mut password] = [(); 2].map(|()| reqwest::Url::parse(&amqp_url()).unwrap());
    vhost.set_path("/no-such-vhost");
    password.set_password(Some("secret")).unwrap();
    for (url, cause) in [(vhost, "virtual host `no-such-vhost`"), (password, "password")] {
        let worker = dev.worker().amqp(url.as_str()).run_until(std::future::pending());
        let submitted = AmqpPublisher::new(url.as_str()).unwrap().submit(signal_plan()).await;
        let error = submitted.unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        let ended = tokio::time::timeout(WAIT_MAX, worker).await.unwrap();
        assert_eq!(ended.unwrap_err().to_string(), error);
    }
}

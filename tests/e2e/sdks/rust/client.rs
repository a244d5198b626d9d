//! Starting tasks and waiting for their results.

use std::time::Duration;

use futures::future::try_join_all;
use serde_json::{Value, json};
use standfast_protocol::batches::BatchItem;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::tasks::SubmitRequest;
use standfast_sdk::{Client, Error, ResultError};
use standfast_tests::wait::WAIT_MAX;

use super::proxy::{Mode, Proxy};
use crate::dev_server::{Dev, Running, plan, signal_plan};

#[tokio::test(flavor = "multi_thread")]
async fn a_call_returns_a_typed_result_or_the_remote_error() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let client = &Client::new(&dev.url, format!("{}\r\n", dev.token))?;
    let early = client.start("parse", "7").wait_for_handlers().attempt_timeout(WAIT_MAX);
    let early = early.goal("Parse").label("a", "1").label("b", "2").await?;
    let worker = Running::start(dev.worker(), client).await;
    let parsed: i64 = early.result(WAIT_MAX).await?;
    assert_eq!((parsed, early.result(Duration::ZERO).await?), (7, 7));
    assert_eq!(early.status().await?.labels.len(), 2);
    assert_eq!(client.logs(early.id(), "main").await?, "parsing 7\n");
    let mistyped = client.task::<String>(early.id()).result(WAIT_MAX).await;
    assert!(matches!(mistyped, Err(ResultError::Decode { .. })), "{mistyped:?}");

    for input in [json!(null), json!("${{ secrets.X }}"), json!({ "n": [u64::MAX], "ü": "\n" })] {
        assert_eq!(client.start::<Value>("echo", &input).await?.result(WAIT_MAX).await?, input);
    }

    let failing = client.start::<i64>("parse", "x").max_attempts(1).await?;
    let error = failing.result(WAIT_MAX).await.unwrap_err();
    assert!(matches!(error, ResultError::Blocked { .. }), "{error:?}");
    let details = &error.task_error().unwrap().details;
    assert!(details.type_name.as_ref().unwrap().ends_with("BadAmount"));
    assert_eq!(details.cause.as_deref(), Some("invalid digit found in string"));
    assert!(format!("{error:?}").contains("at tests/e2e/dev_server.rs:"), "{error:?}");
    worker.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handle_times_out_pauses_signals_and_cancels() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let task = dev.client.start_plan::<u32>(signal_plan()).await?;
    for timeout in [Duration::ZERO, Duration::from_millis(20)] {
        assert!(matches!(task.result(timeout).await, Err(ResultError::Timeout { .. })));
    }
    assert!(task.pause().await?.pause.is_some() && task.resume().await?.pause.is_none());
    let (first, second, sent) =
        tokio::join!(task.result(WAIT_MAX), task.result(WAIT_MAX), task.signal("go", 5));
    assert_eq!((first?, second?, sent?.task.as_str()), (5, 5, task.id()));

    let task = dev.client.start_plan::<()>(signal_plan()).await?;
    task.cancel().await?;
    assert!(matches!(task.result(WAIT_MAX).await, Err(ResultError::Cancelled { .. })));
    let unknown = dev.client.task::<()>("t07-4k9v2mq8r5x1c").wait().await;
    assert_eq!(unknown.unwrap_err().problem(), Some(ProblemKind::NotFound));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_items_are_independent_and_idempotent() -> Result<(), Error> {
    let dev = Dev::start().await;
    let mut keyed = signal_plan();
    keyed["idempotency_key"] = "order-1".into();
    let plans = [keyed.clone(), json!({}), plan("echo", "x".repeat(2 << 20)), signal_plan()];
    let results = dev.client.submit_many(plans).await;
    let problems: Vec<_> = results.iter().map(|it| it.as_ref().err().map(Error::problem)).collect();
    let [invalid, large] = [ProblemKind::InvalidPlan, ProblemKind::TooLarge].map(Some);
    assert_eq!(problems, [None, Some(invalid), Some(large), None]);
    let id = &results[0].as_ref().unwrap().id;
    assert_eq!(&dev.client.submit(keyed).await?.id, id);
    let mut item = BatchItem::default();
    (item.plan, item.idempotency_key) = (signal_plan(), Some("müller-1".to_owned()));
    let batched = dev.client.submit_batch(vec![item]).await.remove(0)?;
    let request = SubmitRequest { plan: signal_plan(), plan_dir: None };
    assert_eq!(dev.client.submit_keyed(&request, "müller-1").await?.id, batched.id);
    let start = || dev.client.start::<()>("later", 1).wait_for_handlers().idempotency_key("张三");
    assert_eq!(start().await?.id(), start().await?.id());
    Ok(())
}

#[tokio::test]
async fn concurrent_calls_share_requests() -> Result<(), ResultError> {
    let dev = Dev::start().await;
    let proxy = Proxy::start(&dev.url, Mode::Forward).await;
    let client = Client::new(&proxy.url, &dev.token)?;
    let start = |n| client.start::<u32>("echo", n).wait_for_handlers().into_future();
    let tasks = try_join_all((0..200).map(start)).await?;
    assert!(proxy.count("/batch") <= 5, "{}", proxy.count("/batch"));

    // Waits that arrive one at a time exhaust the small streams, which are then merged.
    for task in &tasks[..30] {
        assert!(task.result(Duration::from_millis(1)).await.is_err());
    }
    let results = try_join_all((0..10_000).map(|n| tasks[n % 200].result(WAIT_MAX)));
    let others = async {
        let other = client.start_plan::<u32>(signal_plan()).await?;
        other.signal("go", 1).await?;
        assert_eq!(other.result(WAIT_MAX).await?, 1);
        Ok(Running::start(dev.worker().concurrency(32), &client).await)
    };
    let (results, worker) = tokio::try_join!(results, others)?;
    assert!(results.into_iter().eq((0..10_000).map(|n| n % 200)));
    assert!(proxy.count("/results") < 150, "{}", proxy.count("/results"));
    worker.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_url_or_an_older_server_fails_without_retries() {
    let dev = Dev::start().await;
    let redirect = "301 Moved\r\nlocation: https://localhost/login?code=secret";
    let older = "(protocol 0, not 1); upgrade the server first, or check that";
    for (status, cause) in [(redirect, "to https://localhost/login;"), ("200 OK", older)] {
        let proxy = Proxy::start(&dev.url, Mode::Page(status)).await;
        let client = Client::new(&proxy.url, "").unwrap();
        let worker = crate::dev_server::worker(&proxy.url, "").run_until(std::future::pending());
        let errors = [
            client.start::<()>("echo", 1).await.unwrap_err(),
            client.task::<()>("t").wait().await.unwrap_err(),
            worker.await.unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.to_string().contains(cause)), "{errors:?}");
        assert_eq!((proxy.count("/batch"), proxy.count("/results")), (1, 1));
    }
    let untrusted = format!("https://{}", crate::security::ca_certificates::serve());
    for (url, cause) in [
        (untrusted.replace("https", "http"), "not HTTP"),
        (untrusted, "SSL_CERT_FILE"),
        (dev.url.replace("http", "https"), "does not use TLS"),
    ] {
        let client = Client::new(&url, "").unwrap().retry_timeout(Duration::ZERO);
        let error = client.workers().await.unwrap_err();
        assert!(!error.is_passing() && error.to_string().contains(cause), "{error}");
    }
}

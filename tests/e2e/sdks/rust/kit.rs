//! Durable functions on the test kit.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::{Value, json};
use standfast_sdk::functions::*;
use standfast_sdk::protocol::claims::FailureClass;
use standfast_sdk::testing::{Decision, TestError, TestTask};
use standfast_sdk::{Context, EffectClass, HandlerError};
use standfast_tests::binary::binary_path;

const DAY: Duration = Duration::from_secs(86_400);

fn double() -> Step<u32, u32> {
    Step::new("double", |_, n: u32| async move { Ok(n * 2) })
}

fn kit_of(app: App) -> TestTask {
    TestTask::new(app).binary(binary_path())
}

fn kit() -> TestTask {
    kit_of(App::new().step(double()).task(countdown()))
}

fn countdown() -> Task<Value, String> {
    Task::new("countdown", |input: Value| async move {
        sleep(DAY).await?;
        match input["n"].as_u64().unwrap() {
            0 => Ok("done".to_owned()),
            n => continue_as_new(json!({ "n": n - 1 })).await,
        }
    })
}

#[tokio::test]
async fn joins_races_and_recorded_values_survive_every_crash() {
    let task = Task::new("job", |()| async {
        let (start, values) = (now().await?, (uuid().await?, random().await?));
        let chain = |n: u32| async move { double().call(double().call(n).await?).await };
        let (a, b) = tokio::join!(chain(1), scope("b", chain(2)));
        tokio::select! {
            biased;
            _ = sleep(DAY * 9) => panic!("the longer timer won"),
            slept = sleep_until(start + DAY) => slept?,
        }
        let c = run_step("closure", |_| async { Ok(100) }, StepOptions::new()).await?;
        let d: u32 = wait_for_signal("go", SignalOptions::new()).await?;
        let e: u32 = request_input("How many?", InputOptions::new()).await?;
        let late = wait_for_signal::<u32>("go", SignalOptions::new().timeout(DAY)).await;
        assert!(matches!(late, Err(CallError::Expired { .. })));
        assert_eq!(now().await?, start + DAY * 2);
        Ok(([a?, b?, c, d, e], values))
    });
    let run = kit().signal("go", 5).input(6).run_with_crashes(&task, ()).await;
    assert_eq!((run.result.unwrap().0, run.calls.len()), ([4, 8, 100, 5, 6], 5));
}

#[tokio::test]
async fn a_fan_out_can_exceed_the_limit_of_open_calls() {
    let task = Task::new("job", |()| async {
        let step = double().options(StepOptions::new().queue("other"));
        Ok(try_join_all((0..1010).map(|n| step.call(n))).await?)
    });
    assert_eq!(kit().run(&task, ()).await.result, Ok((0..1010).map(|n| n * 2).collect()));
}

#[tokio::test]
async fn a_dropped_call_is_cancelled() {
    let task = Task::new("job", |()| async {
        tokio::select! {
            biased;
            _ = double().options(StepOptions::new().approval()).call(1) => {}
            _ = sleep(DAY) => {}
        }
        Ok(wait_for_signal::<()>("end", SignalOptions::new()).await?)
    });
    let run = kit().run_with_crashes(&task, ()).await;
    assert_eq!(run.result, Err(TestError::Waiting(vec!["signal.end-1".to_owned()])));
}

#[tokio::test]
async fn the_signals_of_dropped_waits_reach_later_ones_in_order() {
    let task = Task::new("job", |()| async {
        let wait = || wait_for_signal::<u32>("go", SignalOptions::new());
        let (mut first, mut second) = (wait(), wait());
        assert!(
            futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending()
        );
        // Both waits receive a signal meanwhile, and the code reads neither.
        sleep(DAY).await?;
        drop((second, first));
        let received = [wait().await?, wait().await?, wait().await?];
        Ok((received, timeout(DAY, wait()).await?.is_none()))
    });
    let run =
        kit().signal("go", 1).signal("go", 2).signal("go", 3).run_with_crashes(&task, ()).await;
    assert_eq!(run.result, Ok(([1, 2, 3], true)));
}

#[tokio::test]
async fn a_branch_may_await_something_that_is_not_durable() {
    let task = Task::new("job", |()| async {
        let branch = async {
            tokio::task::spawn_blocking(|| ()).await.unwrap();
            tokio::task::yield_now().await;
            double().call(1).await
        };
        tokio::select! {
            biased;
            result = wait_for_signal::<u32>("never", SignalOptions::new()) => Ok(result?),
            result = branch => Ok(result?),
        }
    });
    assert_eq!(kit().run_with_crashes(&task, ()).await.result, Ok(2));
}

#[tokio::test]
async fn decisions_and_fakes_are_scripted() {
    let task = Task::new("job", |()| async {
        let step = double().options(StepOptions::new().approval());
        let results = [step.call(1).await?, step.call(1).await?];
        let Err(CallError::Rejected { note, .. }) = step.call(1).await else { panic!("approved") };
        Ok(json!([results, note]))
    });
    let test = kit()
        .fake("double", |_, n: u32| ready(Ok(n + 10)))
        .decide("double", Decision::Approve)
        .decide("double-2", Decision::Modify(7.into()))
        .decide("double-3", Decision::Reject("no".to_owned()));
    assert_eq!(test.run_with_crashes(&task, ()).await.result, Ok(json!([[11, 17], "no"])));
}

#[tokio::test]
async fn exhausted_retries_block_unless_the_step_returns_them() {
    async fn flaky(context: Context) -> Result<(), HandlerError> {
        let send = |step: String, _: String| ready(Ok::<_, standfast_sdk::SendError>(step));
        context.effect("pay", EffectClass::Irreversible, context.step().to_owned(), send).await?;
        Err(HandlerError::retryable("down"))
    }
    let task = Task::new("job", |()| async {
        let first = run_step("flaky", flaky, StepOptions::new().return_failure()).await;
        assert!(matches!(first, Err(CallError::StepFailed { .. })));
        Ok(run_step("flaky", flaky, StepOptions::new().max_attempts(2)).await?)
    });
    let run = kit().run(&task, ()).await;
    assert_eq!(run.result, Err(TestError::Blocked("flaky-2".to_owned(), "down".to_owned())));
    assert_eq!(run.calls.iter().map(|it| it.effects.len()).collect::<Vec<_>>(), [1, 0, 0, 1, 0]);
}

#[tokio::test]
async fn only_a_root_task_can_continue() {
    let run = kit().run_with_crashes(&countdown(), json!({ "n": 2 })).await;
    assert_eq!((run.result.unwrap().as_str(), run.elapsed), ("done", DAY * 3));
    let parent = Task::new("parent", |()| async {
        let child = |n: u32| countdown().call(json!({ "n": n }));
        let (done, failed) = tokio::join!(child(0), child(1));
        assert!(matches!(failed, Err(CallError::ChildFailed { task: Some(_), .. })));
        Ok(done?)
    });
    let run = kit().run_with_crashes(&parent, ()).await;
    assert_eq!((run.result.unwrap().as_str(), run.elapsed), ("done", DAY));
}

#[tokio::test]
async fn crashes_reveal_code_that_is_not_deterministic() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let task = Task::new("job", |()| async {
        Ok(double().call(RUNS.fetch_add(1, Ordering::Relaxed)).await? % 2)
    });
    let result = kit().run_with_crashes(&task, ()).await.result;
    assert!(matches!(result, Err(TestError::Diverged(_))), "{result:?}");
}

#[tokio::test]
async fn misuse_fails_permanently_with_an_explanation() {
    let task = Task::new("job", |input: Value| async move {
        let options = StepOptions::new();
        let nested = |_| async { Ok(double().call(1).await?) };
        Ok(match input["expected"].as_str().unwrap() {
            "in a step" => run_step("outer", nested, options).await?,
            "tokio::spawn" => tokio::spawn(double().call(1)).await??,
            "JSON-serializable" => call("double", BTreeMap::from([((1, 2), 3)]), options).await?,
            "JSON object" => countdown().call(json!(1)).await.map(|_| 0)?,
            _ => Step::new("unknown", |_, ()| ready(Ok(0))).call(()).await?,
        })
    });
    for expected in ["in a step", "tokio::spawn", "JSON-serializable", "JSON object", "App::step"] {
        let result = kit().run(&task, json!({ "expected": expected })).await.result;
        let Err(TestError::Failed(error)) = result else { panic!("{expected}: {result:?}") };
        assert_eq!(error.class(), FailureClass::Permanent);
        assert!(error.message().contains(expected), "{error}");
    }
    assert_eq!(double().run(2).await, Ok(4));
}

#[tokio::test]
async fn a_call_by_name_needs_the_steps_approval() {
    let task = Task::new("job", |()| async {
        Ok(call::<u32>("double", 1, StepOptions::new().field("approval", false)).await?)
    });
    let app = App::new().step(double().options(StepOptions::new().approval()));
    let run = kit_of(app).run(&task, ()).await;
    assert_eq!(run.result, Err(TestError::Waiting(vec!["double-1".to_owned()])));
}

#[tokio::test]
async fn a_closure_cannot_require_an_approval() {
    let task = Task::new("job", |()| async {
        let paid = run_step("pay", |_| ready(Ok(1)), StepOptions::new().approval()).await;
        Ok(paid.map_err(|error| error.to_string()))
    });
    let run = kit_of(App::new()).run(&task, ()).await;
    let error = run.result.unwrap().unwrap_err();
    assert!(error.contains("define a `Step`"), "{error}");
}

#[tokio::test]
async fn a_misspelled_fake_or_decision_is_rejected() {
    let fake = kit().fake("duoble", |_, n: u32| ready(Ok(n)));
    for test in [fake, kit().decide("duoble", Decision::Approve)] {
        let run = test.run(&countdown(), json!({ "n": 0 })).await;
        assert_eq!(run.result, Err(TestError::UnknownStep("duoble".to_owned())));
    }
}

#[tokio::test]
async fn retry_delays_and_budgets_are_the_engines() {
    let task = Task::new("job", |()| async {
        let retry = json!({ "max_attempts": 3, "backoff": "1m", "max_backoff": "1h" });
        let flaky = |context: Context| match context.attempt() {
            3 => ready(Ok(())),
            _ => ready(Err(HandlerError::retryable("down"))),
        };
        run_step("flaky", flaky, StepOptions::new().field("retry", retry)).await?;
        Ok(double().options(StepOptions::new().cost("usd", 2)).call(1).await?)
    });
    let run = kit().run(&task.options(TaskOptions::new().limit("usd", 1)), ()).await;
    let is_held =
        matches!(&run.result, Err(TestError::Blocked(_, why)) if why.contains("lease allows 1"));
    assert!(is_held, "{:?}", run.result);
    assert_eq!((run.calls.len(), run.elapsed), (3, Duration::from_secs(180)));
}

#[tokio::test]
async fn children_repeat_their_values_and_detached_tasks_are_only_recorded() {
    let child = || Task::new("child", |()| async { Ok((uuid().await?, double().call(1).await?)) });
    let parent = Task::new("parent", move |()| async move {
        Ok((child().call(()).await?, child().start_detached(()).await?, sleep(DAY).await?))
    });
    let run = kit_of(App::new().task(child()).step(double())).run_with_crashes(&parent, ()).await;
    assert_eq!(run.result.unwrap().0.1, 2);
    assert_eq!(Vec::from_iter(run.calls.iter().map(|it| &it.name)), ["child", "double", "child"]);
    let run = kit().run(&parent, ()).await;
    let is_named =
        matches!(&run.result, Err(TestError::Blocked(_, why)) if why.contains("`child`"));
    assert!(is_named, "{:?}", run.result);
}

#[tokio::test]
async fn a_continuation_receives_the_signal_of_a_dropped_wait() {
    let task = Task::new("job", |input: Value| async move {
        let mut wait = wait_for_signal::<u32>("go", SignalOptions::new());
        if input["is_next"] == true {
            return Ok(wait.await?);
        }
        assert!(futures::poll!(&mut wait).is_pending());
        sleep(DAY).await?;
        drop(wait);
        continue_as_new(json!({ "is_next": true })).await
    });
    assert_eq!(kit().signal("go", 7).run_with_crashes(&task, json!({})).await.result, Ok(7));
}

#[tokio::test]
async fn closures_and_the_handlers_of_other_workers_can_be_faked() {
    let task = Task::new("job", |()| async {
        let elsewhere = || StepOptions::new().queue("python");
        let page = json!({ "url": "https://example.test" });
        Ok([
            run_step("closure", |_| ready(Ok(0)), StepOptions::new()).await?,
            call("summarize", "text", elsewhere()).await?,
            call("http", &page, StepOptions::new()).await?,
        ])
    });
    let test = ["closure", "summarize", "http"]
        .iter()
        .fold(kit(), |test, name| test.fake(name, |_, _: Value| ready(Ok(1))));
    assert_eq!(test.run_with_crashes(&task, ()).await.result, Ok([1, 1, 1]));
}

#[tokio::test]
async fn a_replay_that_changes_a_call_is_a_mismatch() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let task = Task::new("job", |()| async {
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        double().call(run).await?;
        if run == 0 { Err::<(), _>(HandlerError::retryable("again")) } else { Ok(()) }
    });
    assert_eq!(kit().run(&task, ()).await.result, Err(TestError::Mismatch("double-1".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn a_paused_tokio_clock_does_not_disturb_a_run() {
    let task = Task::new("job", |()| async {
        sleep(DAY).await?;
        Ok(double().call(double().call(1).await?).await?)
    });
    assert_eq!(kit().run_with_crashes(&task, ()).await.result, Ok(4));
}

#[tokio::test]
async fn a_missing_server_is_explained() {
    let run = kit().binary("/missing/standfast").run_with_crashes(&countdown(), json!({})).await;
    let error = run.result.unwrap_err().to_string();
    assert!(error.contains("/missing/standfast") && error.contains("STANDFAST_BINARY"), "{error}");
}

//! Durable functions in the Rust SDK.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use standfast_protocol::questions::InboxItem;
use standfast_protocol::rewinds::RewindPlan;
use standfast_protocol::steps::StepState;
use standfast_protocol::tasks::TaskState;
use standfast_sdk::functions::*;
use standfast_sdk::testing::{TestError, replay};
use standfast_sdk::{Context, EffectClass, HandlerError, TaskHandle};
use standfast_tests::wait::{self, WAIT_MAX};
use tokio::sync::Semaphore;

use crate::dev_server::{Dev, Running, plan};

const TEMPLATE: &str = "${{ literal }}";

/// A server, and the inputs with which the steps `think`, `act` and `revert` have run.
struct Rig {
    dev: Dev,
    runs: Arc<Mutex<Vec<(&'static str, Value)>>>,
}

impl Rig {
    async fn start() -> Self {
        Self { dev: Dev::start().await, runs: Arc::default() }
    }

    fn app(&self) -> App {
        ["think", "act", "revert"].into_iter().fold(App::new(), |app, name| {
            let runs = Arc::clone(&self.runs);
            app.step(Step::new(name, move |_, input: Value| {
                runs.lock().unwrap().push((name, input.clone()));
                ready(Ok(input))
            }))
        })
    }

    /// Starts a worker with one slot.
    async fn serve(&self, app: App) -> Running {
        Running::start(self.dev.worker().app(app), &self.dev.client).await
    }

    async fn launch(&self, task: Task<(), Value>) -> (TaskHandle, Running) {
        let handle = task.start(&self.dev.client, ()).await.unwrap();
        (handle, self.serve(self.app().task(task)).await)
    }

    fn runs(&self, step: &str) -> Value {
        let runs = self.runs.lock().unwrap();
        runs.iter().filter(|run| run.0 == step).map(|run| run.1.clone()).collect()
    }

    async fn result(&self, task: &TaskHandle) -> Value {
        let output = task.result(WAIT_MAX).await.unwrap();
        let report = self.dev.client.verify(task.id()).await.unwrap();
        assert!(report.ok, "{report:?}");
        output
    }

    async fn suspended(&self, task: &TaskHandle, call: &str) {
        wait::until(call, async || {
            let open = self.dev.client.journal(task.id(), "main").await.unwrap().open;
            let state = self.dev.client.step(task.id(), "main").await.unwrap().state;
            (open == [call] && state != StepState::Running).then_some(())
        })
        .await;
    }

    async fn held(&self, task: &TaskHandle, step: Option<&str>) -> InboxItem {
        wait::until(&format!("a hold on {step:?}"), async || {
            let items = self.dev.client.inbox(&parse(json!({}))).await.unwrap().items;
            items.into_iter().find(|it| it.task == task.id() && it.hold.step.as_deref() == step)
        })
        .await
    }

    async fn answer(&self, task: &TaskHandle, step: Option<&str>, mut answer: Value) {
        answer["digest"] = self.held(task, step).await.question.map(|it| it.digest).into();
        self.dev.client.respond(task.id(), step, &parse(answer)).await.unwrap();
    }

    async fn rewind(&self, task: &TaskHandle, mut request: Value) -> RewindPlan {
        let client = &self.dev.client;
        let preview = client.rewind_preview(task.id(), &parse(request.clone())).await.unwrap();
        request["digest"] = preview.digest.clone().into();
        client.rewind(task.id(), &parse(request)).await.unwrap();
        preview
    }
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn think(input: impl serde::Serialize) -> Call<Value> {
    call("think", input, StepOptions::new())
}

fn irreversible() -> StepOptions {
    StepOptions::new().effect(EffectClass::Irreversible)
}

fn go() -> Call<Value> {
    wait_for_signal("go", SignalOptions::new())
}

#[tokio::test]
async fn approvals_reach_a_function_that_resumes_on_another_worker() {
    let rig = Rig::start().await;
    let support = Task::new("support", |()| async {
        think((TEMPLATE, now().await?, random().await?, uuid().await?)).await?;
        let options = InputOptions::new().schema(json!({ "type": "integer" })).suggested(1);
        let cents: u32 =
            request_input(TEMPLATE, options.by(&["user:local"]).timeout(WAIT_MAX)).await?;
        let refund = || call::<Value>("act", json!({ "cents": cents }), irreversible().approval());
        let (approved, modified, rejected) = tokio::join!(refund(), refund(), refund());
        let Err(CallError::Rejected { note, by: Some(_), .. }) = rejected else {
            panic!("{rejected:?}")
        };
        let inline = run_step("inline", |_| ready(Ok(9)), irreversible()).await?;
        Ok(json!([approved?["cents"], modified?["cents"], note, inline]))
    });
    let (task, first) = rig.launch(support.clone()).await;
    rig.suspended(&task, "input-1").await;
    first.stop().await;
    let uncached = rig.dev.worker().app(rig.app().task(support)).function_cache(0, 0);
    let _second = Running::start(uncached, &rig.dev.client).await;
    for (step, answer) in [
        ("input-1", json!({ "answer": "respond", "input": 5 })),
        ("act-3", json!({ "answer": "reject", "note": "too much" })),
        ("act-2", json!({ "answer": "modify", "input": { "cents": 2 } })),
        ("act-1", json!({ "answer": "approve" })),
    ] {
        rig.answer(&task, Some(step), answer).await;
    }
    assert_eq!(rig.result(&task).await, json!([5, 2, "too much", 9]));
    assert_eq!((&rig.runs("think")[0][0], rig.runs.lock().unwrap().len()), (&json!(TEMPLATE), 3));
}

#[tokio::test]
async fn the_payment_of_a_dropped_call_gives_its_receipt_to_the_retry() {
    for is_dropped_first in [false, true] {
        let rig = Rig::start().await;
        let job = Task::new("job", |()| async {
            let mut first = call::<Value>("act", 5, irreversible().approval());
            assert!(futures::poll!(&mut first).is_pending());
            go().await?;
            drop(first);
            Ok(call("act", 5, irreversible()).await?)
        });
        let (task, worker) = rig.launch(job.clone()).await;
        rig.held(&task, Some("act-1")).await;
        // Both calls settle while the function has no worker.
        worker.stop().await;
        if is_dropped_first {
            task.signal("go", ()).await.unwrap();
        }
        rig.answer(&task, Some("act-1"), json!({ "answer": "approve" })).await;
        let steps_only = rig.serve(rig.app()).await;
        wait::until("the payment", async || {
            let state = rig.dev.client.step(task.id(), "act-1").await.unwrap().state;
            (state == StepState::Succeeded).then_some(())
        })
        .await;
        steps_only.stop().await;
        if !is_dropped_first {
            task.signal("go", ()).await.unwrap();
        }
        let _worker = rig.serve(rig.app().task(job)).await;
        assert_eq!((rig.result(&task).await, rig.runs("act")), (json!(5), json!([5])));
    }
}

#[tokio::test]
async fn races_retries_and_growing_arguments() {
    async fn flaky(context: Context) -> Result<(), HandlerError> {
        Err(HandlerError::retryable(format!("attempt {}", context.attempt())))
    }
    let rig = Rig::start().await;
    let job = Task::new("job", |()| async {
        tokio::select! {
            biased;
            _ = go() => panic!("no signal was sent"),
            slept = sleep(Duration::ZERO) => slept?,
        }
        sleep_until(now().await?).await?;
        let late =
            wait_for_signal::<()>("late", SignalOptions::new().key("k").timeout(Duration::ZERO));
        assert!(matches!(late.await, Err(CallError::Expired { .. })));
        let retry = StepOptions::new().max_attempts(2).field("retry", json!({ "backoff": "10ms" }));
        let failed = run_step("flaky", flaky, retry.return_failure()).await;
        assert!(
            matches!(failed, Err(CallError::StepFailed { message, .. }) if message == "attempt 2")
        );
        // Through the queue, the handler receives the arguments that the server restored.
        let queued =
            |input: &Value| call::<Value>("echo", input, StepOptions::new().queue("default"));
        for turn in 1..5 {
            let messages = json!(vec!["é".repeat(200); turn]);
            for input in [json!({ "messages": messages }), messages, Value::Null] {
                assert_eq!(queued(&input).await?, input);
            }
        }
        Ok(go().await?)
    });
    let (task, _worker) = rig.launch(job).await;
    tokio::select! {
        () = rig.suspended(&task, "signal.go-2") => {}
        result = task.result(None) => panic!("{result:?}"),
    }
    task.signal("go", 7).await.unwrap();
    assert_eq!(rig.result(&task).await, 7);
}

fn countdown() -> Task<Value, Value> {
    Task::new("countdown", |input: Value| async move {
        match input["n"].as_u64() {
            None => Ok(think(input).await?),
            Some(0) => Ok(go().await?),
            Some(n) => continue_as_new(json!({ "n": n - 1 })).await,
        }
    })
}

#[tokio::test]
async fn a_plan_calls_a_function_with_children_and_a_wide_fan_out() {
    let rig = Rig::start().await;
    let parent = Task::new("parent", |input: Value| async move {
        let (child, failed) =
            tokio::join!(countdown().call(&input), countdown().call(json!({ "n": 1 })));
        assert!(matches!(failed, Err(CallError::ChildFailed { task: Some(_), .. })), "{failed:?}");
        let numbers = try_join_all((0..40).map(think)).await?;
        Ok(json!([child?, numbers, countdown().start_detached(&input).await?]))
    });
    let _worker = rig.serve(rig.app().task(parent).task(countdown())).await;
    let (client, input) = (&rig.dev.client, json!({ "text": TEMPLATE }));
    let output = rig.result(&client.start_plan(plan("parent", input.clone())).await.unwrap()).await;
    assert_eq!((&output[0], &output[1]), (&input, &(0..40).collect()));
    assert_eq!(rig.result(&client.task(output[2].as_str().unwrap())).await, input);
}

#[tokio::test]
async fn handles_follow_continuations() {
    let rig = Rig::start().await;
    let (client, _worker) = (&rig.dev.client, rig.serve(App::new().task(countdown())).await);
    let start = async || {
        let task: TaskHandle = client.start_function("countdown", json!({ "n": 1 })).await.unwrap();
        client.wait(task.id()).await.unwrap();
        task
    };
    let (signalled, cancelled) = (start().await, start().await);
    signalled.signal("go", 1).await.unwrap();
    assert_eq!(rig.result(&client.task(signalled.id())).await, 1);
    let fresh = || client.task::<Value>(cancelled.id());
    fresh().pause().await.unwrap();
    assert!(fresh().status().await.unwrap().pause.is_some());
    fresh().resume().await.unwrap();
    assert!(fresh().status().await.unwrap().pause.is_none());
    assert_ne!(cancelled.cancel().await.unwrap().id, cancelled.id());
    assert_eq!(cancelled.wait().await.unwrap().state, TaskState::Cancelled);
}

#[tokio::test]
async fn budget_pause_and_undo_apply_to_calls() {
    let rig = Rig::start().await;
    let job = Task::new("job", |()| async {
        let spend = |context: Context| {
            context.add_cost(1_000_000);
            ready(Ok(()))
        };
        run_step("spend", spend, StepOptions::new().cost("usd", 1).attempt_timeout(WAIT_MAX))
            .await?;
        let revert = Step::new("revert", |_, _: Undo<Value>| ready(Ok(())));
        for item in ["car", "hotel"] {
            call::<Value>("act", item, irreversible().undo(revert.clone())).await?;
        }
        Ok(go().await?)
    });
    let options = TaskOptions::new().queue("trips").label("team", "travel").limit("usd", 1);
    let (task, _worker) = rig.launch(job.options(options.attempt_timeout(WAIT_MAX))).await;
    assert_eq!(rig.held(&task, None).await.hold.reason, "limit");
    task.pause().await.unwrap();
    rig.answer(&task, None, json!({ "answer": "grant" })).await;
    assert_eq!(rig.result(&rig.dev.client.start("echo", 1).await.unwrap()).await, 1);
    assert_eq!(rig.runs("act"), json!([]));
    task.resume().await.unwrap();
    rig.suspended(&task, "signal.go-1").await;
    rig.dev.client.stop(task.id(), &parse(json!({ "mode": "undo" }))).await.unwrap();
    assert_eq!(rig.dev.client.wait(task.id()).await.unwrap().state, TaskState::Cancelled);
    assert_eq!(rig.runs("revert"), json!([{ "result": "hotel" }, { "result": "car" }]));
    assert!(rig.dev.client.verify(task.id()).await.unwrap().ok);
}

#[tokio::test]
async fn a_running_step_can_be_cancelled_and_shutdown_hands_over_after_it() {
    static STARTED: Semaphore = Semaphore::const_new(0);
    static FINISH: Semaphore = Semaphore::const_new(0);
    async fn slow(context: Context) -> Result<(), HandlerError> {
        STARTED.add_permits(1);
        let finish = context.cancellation().run_until_cancelled(FINISH.acquire()).await;
        finish.ok_or_else(HandlerError::cancelled)??.forget();
        Ok(())
    }
    let started = || wait::until("the step", async || STARTED.try_acquire().ok());
    let rig = Rig::start().await;
    let job = Task::new("job", |()| async {
        run_step("slow", slow, StepOptions::new()).await?;
        Ok(think(1).await?)
    });
    let (cancelled, first) = rig.launch(job.clone()).await;
    started().await.forget();
    cancelled.cancel().await.unwrap();
    assert_eq!(cancelled.wait().await.unwrap().state, TaskState::Cancelled);

    let task = job.start(&rig.dev.client, ()).max_attempts(1).await.unwrap();
    started().await.forget();
    tokio::join!(first.stop(), async { FINISH.add_permits(1) });
    assert_eq!(rig.runs("think"), json!([]));
    let _second = rig.serve(rig.app().task(job)).await;
    assert_eq!(rig.result(&task).await, 1);
}

#[tokio::test]
async fn rewind_fork_and_correction_rerun_only_later_calls() {
    let rig = Rig::start().await;
    let agent = Task::new("agent", |()| async {
        for turn in 1..=20 {
            call::<Value>("act", think(turn).await?, irreversible()).await?;
        }
        go().await?;
        checkpoint("acted").await?;
        Ok(think(21).await?)
    });
    let (task, _worker) = rig.launch(agent).await;
    rig.suspended(&task, "signal.go-1").await;
    assert_eq!(rig.rewind(&task, json!({ "to": "think-12" })).await.effects.len(), 9);
    task.signal("go", ()).await.unwrap();
    assert_eq!(rig.result(&task).await, 21);
    let fork = rig.dev.client.fork(task.id(), &parse(json!({ "from": "acted" }))).await.unwrap();
    assert_eq!(rig.result(&rig.dev.client.task(fork.id)).await, 21);
    rig.rewind(&task, json!({ "output": { "step": "think-21", "value": 99 } })).await;
    assert_eq!(rig.result(&task).await, 99);
    assert_eq!(rig.runs("think"), (1..=20).chain(12..=21).chain([21]).collect::<Value>());
    assert_eq!(rig.runs("act"), (1..=20).collect::<Value>());
}

#[tokio::test]
async fn changed_code_blocks_until_an_operator_decides() {
    let version = |text: fn() -> &'static str| {
        Task::new("job", move |()| async move {
            Ok(json!([think(text()).await?, go().await?])[0].take())
        })
    };
    let (old, new) = (version(|| "old"), version(|| "new"));
    let marked = version(|| if patched("v2") { "new" } else { "old" });
    let rig = Rig::start().await;
    let (kept, worker) = rig.launch(old.clone()).await;
    let start = async || old.start(&rig.dev.client, ()).await.unwrap();
    let (rewound, retried) = (start().await, start().await);
    for task in [&kept, &rewound, &retried] {
        rig.suspended(task, "signal.go-1").await;
    }
    let journal = rig.dev.client.journal(kept.id(), "main").await.unwrap();
    assert_eq!(replay(&new, "main", &journal).await, Err(TestError::Mismatch("think-1".into())));
    assert_eq!(replay(&marked, "main", &journal).await, Ok(None));

    worker.stop().await;
    let worker = rig.serve(rig.app().task(new)).await;
    for task in [&kept, &rewound, &retried] {
        task.signal("go", ()).await.unwrap();
        assert_eq!(rig.held(task, Some("main")).await.hold.reason, "replay_mismatch");
    }
    rig.answer(&kept, Some("main"), json!({ "answer": "keep" })).await;
    rig.rewind(&rewound, json!({ "to": "think-1" })).await;
    rewound.signal("go", ()).await.unwrap();
    assert_eq!([rig.result(&kept).await, rig.result(&rewound).await], ["old", "new"]);

    worker.stop().await;
    let (fresh, _worker) = rig.launch(marked).await;
    fresh.signal("go", ()).await.unwrap();
    rig.answer(&retried, Some("main"), json!({ "answer": "retry" })).await;
    assert_eq!([rig.result(&retried).await, rig.result(&fresh).await], ["old", "new"]);
}

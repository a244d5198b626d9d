//! Starting and joining child tasks.

use serde_json::{Value, json};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::lease::WAITING_MAX;
use standfast_domain::state::record::{Header, Key, StepStatus, StopMode, TaskState};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::wait;

pub fn sh(id: &str, script: &str) -> Value {
    json!({ "id": id, "uses": "exec", "with": { "command": ["sh", "-c", script] } })
}

pub fn tasks(id: &str, each: &Value, steps: &[Value], more: &Value) -> Value {
    let mut step = json!({ "id": id, "uses": "task",
        "with": { "each": each, "plan": { "kind": "part", "steps": steps } } });
    step.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    step
}

pub async fn children(
    world: &TestInstallation,
    task: &TaskId,
    step: &str,
    count: u32,
) -> Vec<TaskId> {
    world.engine.child_tasks(task, &StepId::new(step).unwrap(), 0..count).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_runs_for_each_item_and_their_results_come_in_order() {
    let (_directory, world) = TestInstallation::start(16).await;
    let work = sh("work", "sleep 0.0$(( 3 - ${{ each.index }} )); echo ${{ each.value.name }}");
    let items = json!([{ "name": "a" }, { "name": "b" }, { "name": "c" }]);
    let mut after = sh("after", "echo ${{ steps.all.output.results[1].output.stdout }}");
    after["needs"] = json!(["all"]);
    let plan =
        json!({ "kind": "family", "steps": [tasks("all", &items, &[work], &json!({})), after] });
    let task = world.submit(plan).await.unwrap();
    let header = world.wait_verified(&task, TaskState::Completed).await;
    assert_eq!((header.children, header.children_open), (3, 0));
    let output = world.output(&task, "all").await.unwrap();
    assert_eq!((&output["total"], &output["completed"]), (&json!(3), &json!(3)));
    let given = output["results"].as_array().unwrap().iter();
    let given: Vec<&Value> = given.map(|result| &result["output"]["stdout"]).collect();
    assert_eq!(given, ["a", "b", "c"]);
    assert_eq!(world.output(&task, "after").await.unwrap()["stdout"], "b");
    for child in children(&world, &task, "all", 3).await {
        world.wait_verified(&child, TaskState::Completed).await;
    }
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn none_one_and_many_tasks_join_once() {
    let (_directory, world) = TestInstallation::start(16).await;
    for count in [0, 1, 2, 250] {
        let items = json!((0..count).collect::<Vec<u32>>());
        let mut after = sh("after", "true");
        after["needs"] = json!(["all"]);
        let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "0ms" } });
        let step = tasks("all", &items, &[wait], &json!({}));
        let plan = json!({ "kind": "family", "steps": [step, after] });
        let task = world.submit(plan).await.unwrap();
        let header = world.wait_verified(&task, TaskState::Completed).await;
        assert_eq!((header.children, header.attempts), (count, 1), "{count}");
        let output = world.output(&task, "all").await.unwrap();
        assert_eq!(output["results"].as_array().unwrap().len(), count as usize);
    }
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_child_follows_the_parents_failure_policy() {
    let (_directory, world) = TestInstallation::start(16).await;
    let mut work = sh("work", "test ${{ each.value }} != 1");
    work["retry"] = json!({ "max_attempts": 1 });
    let run = async |more: Value| {
        let step = tasks("all", &json!([0, 1, 2]), std::slice::from_ref(&work), &more);
        let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
        let ends = [TaskState::Completed, TaskState::Blocked, TaskState::Failed];
        let header = world.wait_for_state(&task, &ends).await;
        (header, world.output(&task, "all").await, task)
    };
    let (header, output, _) = run(json!({ "join": "settled" })).await;
    assert_eq!(header.state, TaskState::Completed);
    let output = output.unwrap();
    assert_eq!((&output["completed"], &output["failed"]), (&json!(2), &json!(1)));
    assert_eq!(output["results"][1]["status"], "failed");
    assert!(output["results"][1]["error"].as_str().unwrap().contains("`work` failed"));

    let (header, _, _) = run(json!({ "join": { "quorum": 2 } })).await;
    assert_eq!(header.state, TaskState::Completed);
    let (header, _, task) = run(json!({})).await;
    assert_eq!(header.state, TaskState::Blocked, "the owner of a root decides");
    let StepStatus::Held { hold } = world.step(&task, "all").await.unwrap().status else {
        panic!("its step is not held")
    };
    assert!(hold.message.contains("2 of 3, failed"), "{}", hold.message);
    let (header, _, _) = run(json!({ "on_failure": "fail" })).await;
    assert_eq!(header.state, TaskState::Failed);
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_runs_only_those_again_that_did_not_complete() {
    let (directory, world) = TestInstallation::start(16).await;
    let script = "echo ${{ each.value }} >> ${{ plan.dir }}/ledger; \
                  test ${{ each.value }} != b || test -e ${{ plan.dir }}/mended";
    let mut work = sh("work", script);
    work["retry"] = json!({ "max_attempts": 1 });
    let more = json!({ "on_child_failure": "continue" });
    let step = tasks("all", &json!(["a", "b", "c"]), &[work], &more);
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    world.wait_for_state(&task, &[TaskState::Blocked]).await;
    std::fs::write(directory.path().join("mended"), "").unwrap();
    let answer = Command::Answer {
        step: Some(StepId::new("all").unwrap()),
        answer: standfast_domain::state::hold::Answer::Retry,
        note: None,
        effect: None,
        receipt: None,
        digest: None,
    };
    assert!(world.execute(&task, answer).await.unwrap());
    world.wait_verified(&task, TaskState::Completed).await;
    let ledger = std::fs::read_to_string(directory.path().join("ledger")).unwrap();
    let mut lines: Vec<&str> = ledger.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a", "b", "b", "c"]);
    world.shut_down().await;
}

/// Nests `steps` in tasks of tasks, three at each level.
fn nested(levels: u32, steps: Vec<Value>) -> Vec<Value> {
    (0..levels).fold(steps, |steps, _| vec![tasks("below", &json!([0, 1, 2]), &steps, &json!({}))])
}

async fn all_tasks(world: &TestInstallation, root: &TaskId) -> Vec<(TaskId, Header)> {
    let (mut found, mut open) = (Vec::new(), vec![root.clone()]);
    while let Some(task) = open.pop() {
        let Some(header) = world.header(&task).await else { continue };
        if header.children > 0 {
            open.extend(children(world, &task, "below", header.children).await);
        }
        found.push((task, header));
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_root_cancels_all_descendants() {
    let (directory, world) = TestInstallation::start(16).await;
    let work = sh("work", "echo s >> ${{ plan.dir }}/ledger; sleep 60");
    let plan = json!({ "kind": "family", "steps": nested(3, vec![work]) });
    let task = world.submit(plan).await.unwrap();
    let ledger = || std::fs::read_to_string(directory.path().join("ledger")).unwrap_or_default();
    wait::until("some to run", async || (ledger().len() >= 16).then_some(())).await;
    wait::until("the whole tree", async || {
        (all_tasks(&world, &task).await.len() == 1 + 3 + 9 + 27).then_some(())
    })
    .await;
    let stop = Command::Stop { reason: Some("enough".to_owned()), mode: StopMode::Halt };
    assert!(world.execute(&task, stop).await.unwrap());
    world.wait_verified(&task, TaskState::Cancelled).await;
    let stopped_at = world.gate(&task).await.stop.unwrap().at;
    let all = all_tasks(&world, &task).await;
    assert_eq!(all.len(), 1 + 3 + 9 + 27);
    for (task, header) in all {
        assert_eq!(header.state, TaskState::Cancelled, "{task}");
        let last = world.step(&task, "work").await.and_then(|state| state.last);
        assert!(last.is_none_or(|last| last.started_at <= stopped_at), "{task} started late");
    }
    let indexes = ["ready:default", "children", "inbox", "work", "claims"];
    wait::until("empty indexes", async || {
        (world.index_entries(&task, &indexes).await == 0).then_some(())
    })
    .await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outcome_adds_tasks_and_what_needs_it_waits_for_them() {
    let (_directory, world) = TestInstallation::start(16).await;
    let work = sh("work", "echo ${{ each.value }}");
    let then = [tasks("parts", &json!(["a", "b"]), &[work], &json!({}))];
    let outcome = json!({ "output": 1, "then": then }).to_string();
    let agent = json!({ "id": "agent", "uses": "exec", "with": {
        "command": ["sh", "-c", "cat > $STANDFAST_OUTCOME"],
        "stdin": outcome.replace("${{", "${{ \"${{\" }}"),
    }});
    let mut after = sh("after", "true");
    after["needs"] = json!(["agent"]);
    let task = world.submit(json!({ "kind": "grow", "steps": [agent, after] })).await.unwrap();
    let header = world.wait_verified(&task, TaskState::Completed).await;
    assert_eq!((header.children, header.steps), (2, 3));
    let output = world.output(&task, "parts").await.unwrap();
    assert_eq!(output["results"][1]["output"]["stdout"], "b");
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_a_person_stops_counts_as_stopped_and_a_pause_holds_all() {
    let (directory, world) = TestInstallation::start(16).await;
    let script = "touch ${{ plan.dir }}/work${{ each.value }}; \
                  until test -e ${{ plan.dir }}/go; do sleep 0.02; done";
    let work = sh("work", script);
    let later = json!({ "id": "later", "uses": "exec", "needs": ["work"],
                        "with": { "command": ["touch", "${{ plan.dir }}/later${{ each.value }}"] } });
    let step = tasks("all", &json!([0, 1]), &[work, later], &json!({ "join": "settled" }));
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    let below = children(&world, &task, "all", 2).await;
    wait::until("both to run", async || {
        let runs = |name| directory.path().join(name).exists();
        (runs("work0") && runs("work1")).then_some(())
    })
    .await;
    let header = world.header(&task).await.unwrap();
    let found = world.engine.summarize_descendants(&task, &header).await.unwrap();
    assert_eq!((found.tasks, found.open, found.attempts), (2, 2, 2));
    let stop = Command::Stop { reason: Some("not this".to_owned()), mode: StopMode::Halt };
    assert!(world.execute(&below[0], stop).await.unwrap());
    assert!(world.execute(&task, Command::Pause { reason: None }).await.unwrap());
    std::fs::write(directory.path().join("go"), "").unwrap();
    wait::until("the first step to end", async || {
        (world.header(&below[1]).await?.succeeded == 1).then_some(())
    })
    .await;
    assert!(!directory.path().join("later1").exists(), "nothing starts below a paused task");
    assert!(world.execute(&task, Command::Resume { reason: None }).await.unwrap());
    world.wait_verified(&task, TaskState::Completed).await;
    let output = world.output(&task, "all").await.unwrap();
    assert_eq!((&output["completed"], &output["cancelled"]), (&json!(1), &json!(1)));
    assert_eq!(output["results"][0]["error"], "not this");
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_children_than_a_waiting_list_holds_take_turns_without_a_sweep() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    let wait = "until test -e ${{ plan.dir }}/go; do sleep 0.02; done";
    let free = r#"echo '{"cost": {"usd": 0}}' > "$STANDFAST_OUTCOME""#;
    let mut work = sh("work", &format!("{wait}; {free}"));
    work["cost"] = json!({ "estimate": { "usd": 1 } });
    let step = tasks("all", &json!(Vec::from_iter(0..WAITING_MAX + 20)), &[work], &json!({}));
    let plan = json!({ "kind": "family", "lease": { "limits": { "usd": 4 } }, "steps": [step] });
    let task = world.submit(plan).await.unwrap();
    world.start_worker(&["default"], 16);
    wait::until("a full waiting list", async || {
        let view = world.engine.view(&task, &[Key::Gate, Key::Lease]).await.unwrap();
        view.lease().unwrap()?.overflow.first().map(drop)
    })
    .await;
    std::fs::write(directory.path().join("go"), "").unwrap();
    world.wait_verified(&task, TaskState::Completed).await;
    world.shut_down().await;
}

//! The commands for results, batches, approvals and workers.

use serde_json::{Value, json};
use standfast_tests::binary;
use standfast_tests::mock_http::MockHttpServer;
use standfast_tests::processes::output_text;
use standfast_tests::wait;

use crate::dev_server::{Dev, Running, plan, signal_plan};

/// Runs a command with plans on its standard input. Returns its standard output and error.
#[track_caller]
fn cli(dev: &Dev, line: &str, plans: &[&Value], code: i32) -> (String, String) {
    let file = dev.path().join("stdin");
    std::fs::write(&file, plans.iter().map(|it| format!("{it}\n")).collect::<String>()).unwrap();
    let mut command = binary::command(dev.path());
    command.args(line.split(' ')).stdin(std::fs::File::open(file).unwrap());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}\n{}", output_text(&output));
    [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap().trim().to_owned()).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn results_and_stack_traces_are_shown() {
    let dev = Dev::start().await;
    let worker = Running::start(dev.worker(), &dev.client).await;
    let (good, bad) = (plan("parse", "42"), plan("parse", "x"));
    let task = cli(&dev, "submit - --key müller-1", &[&good], 0).0;
    assert_eq!(cli(&dev, &format!("result {task}"), &[], 0).0, "42");
    for line in ["run -", "submit - --wait"] {
        assert!(cli(&dev, line, &[&good], 0).0.ends_with("result    42"));
        assert!(cli(&dev, line, &[&bad], 4).0.contains("Caused by: invalid digit"));
        let json = cli(&dev, &format!("{line} --json"), &[&good], 0).0;
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["result"]["output"], 42);
    }
    let task = cli(&dev, "submit -", &[&bad], 0).0;
    let (stdout, stderr) = cli(&dev, &format!("result {task}"), &[], 4);
    assert!(stdout.is_empty() && stderr.contains("dev_server.rs:"), "{stdout}{stderr}");
    for line in ["explain", "steps --stack"] {
        assert!(
            cli(&dev, &format!("{line} {task}"), &[], 0).0.contains("dev_server.rs:"),
            "{line}"
        );
    }
    let task = cli(&dev, "submit -", &[&signal_plan()], 0).0;
    assert_eq!(cli(&dev, &format!("result {task} --timeout 0.05"), &[], 124).0, "");
    dev.client.task::<()>(&task).cancel().await.unwrap();
    cli(&dev, &format!("result {task}"), &[], 3);
    let task = cli(&dev, "submit - --data idle", &[&signal_plan()], 0).0;
    assert!(cli(&dev, &format!("result {task} --data idle"), &[], 1).1.contains("run --resume"));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_can_be_fixed_and_submitted_again() {
    let dev = Dev::start().await;
    let worker = Running::start(dev.worker(), &dev.client).await;
    let (one, two, typo) = (plan("echo", 1), plan("echo", 2), plan("ehco", 2));
    let (first, errors) = cli(&dev, "submit - --key k", &[&one, &typo, &one], 1);
    assert!(errors.starts_with("2 created") && errors.contains("plan 2: "), "{errors}");
    let (again, notes) = cli(&dev, "submit - --key k --wait", &[&two, &one, &one], 0);
    assert_eq!(notes, "1 created, 2 already existed, 0 not accepted");
    assert!(again.lines().skip(1).eq(first.lines().map(|id| format!("{id}  completed  1"))));
    cli(&dev, "submit - --wait", &[&plan("parse", "x"), &one], 4);
    let json = cli(&dev, "submit - --wait --json", &[&typo, &two], 1).0;
    let lines: Vec<Value> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        json!([lines[0]["problem"]["status"], lines[1]["result"]["output"]]),
        json!([422, 2])
    );
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_is_shown_and_bound_to_its_digest() {
    let dev = Dev::start().await;
    let worker = Running::start(dev.worker(), &dev.client).await;
    let task = dev.client.start::<u32>("echo", 9000).approval().await.unwrap().id().to_owned();
    let shown = cli(&dev, &format!("approve {task}"), &[], 64).1;
    assert!(shown.contains("echo 9000"), "{shown}");
    cli(&dev, &format!("approve {task} --yes --digest 00000000"), &[], 1);
    let digest = &shown.split_once("--digest ").unwrap().1[..16];
    cli(&dev, &format!("approve {task} --digest {digest}"), &[], 0);
    assert_eq!(cli(&dev, &format!("result {task} --timeout 60"), &[], 0).0, "9000");
    assert!(cli(&dev, &format!("approve {task} --yes"), &[], 1).1.contains("no pending approval"));

    let ask = json!({ "id": "ask", "uses": "echo", "approval": {} });
    let child = json!({ "id": "child", "uses": "task", "with": { "plan": { "kind": "c", "steps": [ask] } } });
    let task = cli(&dev, "submit -", &[&json!({ "kind": "p", "steps": [ask, child] })], 0).0;
    wait::until("both approvals", async || {
        (dev.client.inbox(&Default::default()).await.unwrap().items.len() == 2).then_some(())
    })
    .await;
    assert_eq!(cli(&dev, &format!("approve {task} --yes"), &[], 64).1.matches("/ask").count(), 2);
    cli(&dev, &format!("reject {task}/ask --note costly"), &[], 0);
    cli(&dev, &format!("approve {task} --yes"), &[], 0);
    assert!(cli(&dev, &format!("result {task} --timeout 60"), &[], 4).1.contains("costly"));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_are_listed_and_a_local_token_bypasses_the_proxy() {
    let dev = Dev::start().await;
    let worker = Running::start(dev.worker().concurrency(3), &dev.client).await;
    let proxy = MockHttpServer::start(|_, _| Some(502)).await;
    for arguments in [&["workers"][..], &["workers", "--url", &dev.url.replace("http://", "")]] {
        let mut command = binary::command(dev.path());
        command.envs(["HTTP_PROXY", "ALL_PROXY"].map(|name| (name, &proxy.url)));
        command.env("STANDFAST_TOKEN", format!("{}\n", dev.token)).args(arguments);
        let text = output_text(&command.output().unwrap());
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let build = dev.client.workers().await.unwrap().workers.into_iter().find_map(|it| it.build);
        let (pid, build) = (std::process::id(), build.unwrap());
        assert!(text.contains(&format!(" {pid} {build} 0/3 default echo,parse")), "{text}");
        assert!(text.contains(&format!("{build} 1 0 current")), "{text}");
    }
    assert!(proxy.request_heads().is_empty());
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_commands_show_an_approval_in_a_child_task() {
    let dev = Dev::start().await;
    let step = |plan: Value| json!({ "id": "f", "uses": "task", "with": { "plan": plan } });
    let parent = |plan| json!({ "kind": "p", "steps": [step(plan)] });
    let ask = json!({ "id": "ask", "uses": "approval", "with": { "says": "Go?" } });
    let root = parent(parent(json!({ "kind": "c", "steps": [ask] })));
    for line in ["run - --data other", "submit - --wait --key k"] {
        let (stdout, stderr) = cli(&dev, line, &[&root], 4);
        assert!(stdout.contains("/ask approve"), "{stdout}{stderr}");
    }
    let task = cli(&dev, "submit - --key k", &[&root], 0).0;
    let shown = cli(&dev, &format!("answer {task} approve"), &[], 64).1;
    let digest = &shown.split_once("--digest ").unwrap().1[..16];
    cli(&dev, &format!("answer {task} approve --digest {digest}"), &[], 0);
    cli(&dev, &format!("result {task} --timeout 60"), &[], 0);
}

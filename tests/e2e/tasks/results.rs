//! Literal input and task results, with the built-in worker and RabbitMQ.

use std::time::Duration;

use futures::StreamExt;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection};
use serde_json::{Value, json};
use standfast_protocol::amqp::{RESULT_TO_HEADER, TOKEN_HEADER};
use standfast_tests::binary::{self, ChildProcess};
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::{ServiceInstallation, output_text};

use crate::dev_server::{Dev, signal_plan};

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_receives_its_literal_input_back_as_the_result() {
    let own = ServiceInstallation::start("5s").await;
    let _scheduler = own.start_process(&["scheduler"]);
    let mut worker = own.command(&["worker"]);
    worker.env("STANDFAST_SECRET_KEY", "hunter2");
    let _worker = ChildProcess::start(worker, &own.path().join("worker.log"));
    own.wait_for_intake().await;

    let connection = Connection::connect(&amqp_url(), Default::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let private = QueueDeclareOptions { exclusive: true, ..Default::default() };
    let queue = channel.queue_declare("".into(), private, FieldTable::default()).await.unwrap();
    let mut headers = FieldTable::default();
    for (name, value) in [(RESULT_TO_HEADER, queue.name().as_str()), (TOKEN_HEADER, &own.token)] {
        headers.insert(name.into(), AMQPValue::LongString(value.into()));
    }
    let text = "${{ secrets.KEY }} ${{ secrets.OTHER }} ${{ 1 + 1 }}";
    let plan = json!({ "kind": "echo", "output": "${{ steps.a.output.stdout }}", "steps": [{
        "id": "a", "uses": "exec", "with": { "env": { "KEY": "${{ secrets.KEY }}" } },
        "args": { "command": ["sh", "-c", "echo ${#KEY} $0; cat", text], "stdin": text },
    }]});
    let properties = BasicProperties::default().with_message_id("m1".into()).with_headers(headers);
    let (exchange, body) = (own.namespace.prefix.as_str().into(), plan.to_string());
    channel
        .basic_publish(exchange, "submit".into(), Default::default(), body.as_bytes(), properties)
        .await
        .unwrap();

    let mut results = channel
        .basic_consume(queue.name().clone(), "".into(), Default::default(), FieldTable::default())
        .await
        .unwrap();
    let next = tokio::time::timeout(Duration::from_secs(60), results.next());
    let message = next.await.expect("no result arrived").unwrap().unwrap();
    assert_eq!(message.properties.correlation_id(), &Some("m1".into()));
    let body: Value = serde_json::from_slice(&message.data).unwrap();
    assert_eq!(body["result"]["output"], format!("7 {text}\n{text}"), "{body}");
}

#[test]
fn plan_check_treats_args_as_final_and_analyzes_the_output() {
    let directory = tempfile::tempdir().unwrap();
    for (args, output, error) in [
        (json!({ "stdin": "${{ nonsense" }), "${{ steps.a.output }}", None),
        (json!({ "expect_exit": "${{ [0] }}" }), "", Some("/steps/0/args/expect_exit")),
        (json!({}), "${{ 1 + 'a' }}", Some("/output")),
    ] {
        let with = json!({ "command": ["echo", "${{ 'a' }}"] });
        let steps = json!([{ "id": "a", "uses": "exec", "with": with, "args": args }]);
        let plan = json!({ "kind": "k", "output": output, "steps": steps });
        std::fs::write(directory.path().join("plan.json"), plan.to_string()).unwrap();
        let mut command = binary::command(directory.path());
        let checked = command.args(["plan", "check", "plan.json", "--json"]).output().unwrap();
        let text = output_text(&checked);
        assert_eq!(checked.status.success(), error.is_none(), "{text}");
        assert!(error.is_none_or(|pointer| text.contains(pointer)), "{text}");
    }
}

#[test]
fn a_large_output_that_names_secrets_reaches_exec_as_text() {
    let directory = tempfile::tempdir().unwrap();
    let text = r"${{ secrets.KEY }} ${{\ secrets.KEY }} ${{ secrets.OTHER }}";
    let plan = json!({ "kind": "k", "output": "${{ steps.b.output.stdout }}", "steps": [
        { "id": "a", "uses": "exec", "args": { "command": ["printf", "%300000s", text] } },
        { "id": "b", "needs": ["a"], "uses": "exec", "with": {
            "command": ["sh", "-c", "echo $0; tr -s ' '",
                        "${{ secrets.KEY }} ${{ steps.a.output.stdout.trim() }}"],
            "stdin": "${{ steps.a.output.stdout }}",
        } },
    ]});
    std::fs::write(directory.path().join("plan.json"), plan.to_string()).unwrap();
    let mut command = binary::command(directory.path());
    command.envs([("STANDFAST_SECRET_KEY", "hunter2"), ("STANDFAST_SECRET_OTHER", "swordfish")]);
    let ran = command.args(["run", "plan.json", "--json"]).output().unwrap();
    let task: Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!(task["result"]["output"], format!("*** {text}\n {text}"), "{}", output_text(&ran));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_a_batch_of_one_behind_a_page_of_other_tasks() {
    let dev = Dev::start().await;
    let submit = |lines: String| {
        std::fs::write(dev.path().join("plans.jsonl"), lines).unwrap();
        output_text(&binary::run(dev.path(), &["submit", "plans.jsonl", "--batch", "--key", "k"]))
    };
    let mut wanted = signal_plan();
    wanted["goal"] = json!("needle");
    submit(wanted.to_string());
    let report = submit(format!("{}\n", signal_plan()).repeat(2_001) + &wanted.to_string());
    assert!(report.contains("2001 created, 1 already existed"));
    let found = binary::run_json(dev.path(), &["list", "--text", "needle"], &[0]);
    assert_eq!(found["tasks"][0]["goal"], "needle");
}

#[test]
fn a_string_input_stays_a_string_in_run_correct_and_fork() {
    let directory = tempfile::tempdir().unwrap();
    let run =
        |line: &str| binary::run_json(directory.path(), &line.split(' ').collect::<Vec<_>>(), &[0]);
    let plan = json!({ "kind": "k", "input": { "v": "1.0", "n": 1 }, "output": "${{ input }}",
                       "steps": [{ "id": "a", "uses": "exec", "with": { "command": ["true"] } }] });
    std::fs::write(directory.path().join("plan.json"), plan.to_string()).unwrap();
    let ran = run("run plan.json --input v=1.10");
    assert_eq!(ran["result"]["output"]["v"], "1.10");
    let task = ran["id"].as_str().unwrap();
    let output = |task: &str| run(&format!("run --resume {task}"))["result"]["output"].take();
    run(&format!("correct {task} --input v=1.20 --yes"));
    assert_eq!(output(task)["v"], "1.20");
    let forked = run(&format!("fork {task} --input v=1.30 --input n=2"));
    assert_eq!(output(forked["id"].as_str().unwrap()), json!({ "v": "1.30", "n": 2 }));
}

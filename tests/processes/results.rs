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

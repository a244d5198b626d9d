//! Rewinds never repeat a side effect, even if processes are killed.

use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::holds::AnswerRequest;
use standfast_protocol::rewinds::RewindRequest;
use standfast_sdk::Client;
use standfast_tests::binary::TestRng;
use standfast_tests::length;
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

/// Finds something, mails it, and tidies up. A second mail would be a second line in the ledger.
fn letter(own: &ServiceInstallation) -> Value {
    let ledger = own.start_log_path();
    let step = |id: &str, needs: &[&str], script: &str| {
        json!({ "id": id, "uses": "exec", "needs": needs,
                "retry": { "max_attempts": 100, "backoff": "0s" },
                "with": { "command": ["sh", "-c", script], "env": { "LEDGER": ledger } } })
    };
    let mut mail = step("mail", &["find"], "echo $STANDFAST_TASK/mail >> $LEDGER; sleep 0.1");
    mail["effect"] = json!({ "class": "irreversible" });
    // Until this is over, nobody is believed who says that the mail was not sent.
    mail["timeout"] = json!({ "attempt": "10s" });
    json!({ "kind": "letter",
            "steps": [step("find", &[], "sleep 0.1"), mail, step("tidy", &["mail"], "sleep 0.1")] })
}

/// Takes a task back to its first step, if it can be at this moment.
async fn take_back(client: &Client, task: &str) -> bool {
    let wanted = RewindRequest { to: Some("find".to_owned()), ..RewindRequest::default() };
    let Ok(plan) = client.rewind_preview(task, &wanted).await else { return false };
    client.rewind(task, &RewindRequest { digest: plan.digest, ..wanted }).await.is_ok()
}

/// Says what became of a mail whose worker died over it, as a person who has looked.
async fn answer_truly(own: &ServiceInstallation, task: &str) {
    let client = own.client();
    let Ok(view) = client.get(task).await else { return };
    for hold in view.holds.iter().filter(|hold| hold.reason == "uncertain_effect") {
        let was_sent = own.start_counts().contains_key(&format!("{task}/mail"));
        let mut answer = AnswerRequest::new(if was_sent { "happened" } else { "not_happened" });
        answer.receipt = was_sent.then(|| json!({}));
        let _ = client.answer(task, hold.step.as_deref(), &answer).await; // it may be too early
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_during_rewinds_never_send_an_email_twice() {
    let mut draw = TestRng::new();
    let own = ServiceInstallation::start_synced(&amqp_url(), "3s").await;
    let mut api = own.start_api().await;
    let commands: [&[&str]; 3] =
        [&["scheduler"], &["worker", "--concurrency", "4"], &["worker", "--concurrency", "4"]];
    let mut processes: Vec<_> = commands.iter().map(|words| own.start_process(words)).collect();
    let client = own.client();
    let mut tasks = Vec::new();
    for _ in 0..length::default_or_long(20, 100) {
        tasks.push(client.submit(letter(&own)).await.unwrap().id);
    }

    let mut taken_back = 0;
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(draw.below(500))).await; // the moment, no wait
        for task in &tasks {
            if draw.below(2) == 0 && take_back(&client, task).await {
                taken_back += 1;
            }
        }
        match draw.below(4) as usize {
            3 => {
                api.kill();
                api = own.start_api().await;
            }
            one => {
                processes[one].kill();
                processes[one] = own.start_process(commands[one]);
            }
        }
    }
    println!("taken back {taken_back} times");
    for task in &tasks {
        wait::until(&format!("{task} to complete"), async || {
            answer_truly(&own, task).await;
            client.get(task).await.ok().filter(|view| view.state.is_ended())
        })
        .await;
    }
    own.wait_all_completed(&tasks).await;
    for task in &tasks {
        wait::until("its end to be written", async || take_back(&client, task).await.then_some(()))
            .await;
    }
    own.wait_all_completed(&tasks).await;
    let sent = own.start_counts();
    assert_eq!(sent.len(), tasks.len());
    assert!(sent.values().all(|times| *times == 1), "{sent:?}");
    drop(api);
}

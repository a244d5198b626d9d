//! The `refund` example: two approvers, a changed amount, and a payment with a lost response.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use standfast_tests::binary;
use standfast_tests::processes::examples_directory;
use standfast_tests::{http_client, wait};

/// The payment service, ended with this.
struct Payments {
    process: Child,
    url: String,
}

impl Payments {
    fn start() -> Self {
        let mut process = Command::new("python3")
            .arg(examples_directory().join("refund/payments.py"))
            .args(["--port", "0"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut url = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut url).unwrap();
        Self { process, url: url.trim().to_owned() }
    }

    async fn paid(&self) -> Value {
        let text = http_client().get(format!("{}/refunds", self.url)).send().await.unwrap();
        serde_json::from_str(&text.text().await.unwrap()).unwrap()
    }
}

impl Drop for Payments {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits until the refund is held for a reason; gives what is asked, if something is.
async fn held(directory: &Path, task: &str, reason: &str) -> Value {
    wait::until(&format!("the hold `{reason}`"), async || {
        let inbox = binary::run_json(directory, &["inbox"], &[0]);
        let items = inbox["items"].as_array().unwrap().iter();
        let mut own = items.filter(|item| item["task"] == task);
        own.find(|item| item["hold"]["reason"] == reason).map(|item| item["question"].clone())
    })
    .await
}

/// Gives what `digest.py` makes of the inbox.
fn recomputed_digest(directory: &Path) -> String {
    let inbox = binary::run(directory, &["inbox", "--json"]);
    std::fs::write(directory.join("inbox.json"), inbox.stdout).unwrap();
    let script = examples_directory().join("python/digest.py");
    let inbox = std::fs::File::open(directory.join("inbox.json")).unwrap();
    let output = Command::new("python3").arg(script).stdin(inbox).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refund_with_two_approvers_is_paid_once_despite_a_lost_response() {
    let (payments, place) = (Payments::start(), tempfile::tempdir().unwrap());
    let directory = place.path();
    let _dev = binary::start_dev(directory, &["--allow-private-addresses"]).await;
    let plan = examples_directory().join("refund/plan.yaml");
    let base_url = format!("base_url={}", payments.url);
    let submit = ["submit", plan.to_str().unwrap(), "--input", &base_url];
    let task = binary::run_json(directory, &submit, &[0])["id"].as_str().unwrap().to_owned();
    let step = format!("{task}/refund");
    let answer = |who: &str, words: &[&str]| {
        let words = [&["answer", &step], words, &["--as", who]].concat();
        binary::run_json(directory, &words, &[0])
    };
    let question = held(directory, &task, "approval").await;
    let digest = question["digest"].as_str().unwrap();
    assert_eq!(recomputed_digest(directory), format!("{digest}  {step}\n"));
    answer("user:ana", &["approve", "--digest", digest]);
    let mut input = question["asked"]["input"].clone();
    input["body"]["cents"] = json!(1300);
    answer("user:ben", &["modify", "--digest", digest, "--input", &input.to_string()]);
    let question = held(directory, &task, "approval").await;
    assert_eq!(question["approved_by"], json!(["user:ben"]), "another amount, another question");
    assert_eq!(payments.paid().await, json!({}));
    answer("user:ana", &["approve", "--digest", question["digest"].as_str().unwrap()]);

    held(directory, &task, "uncertain_effect").await;
    let paid = payments.paid().await;
    let (key, refund) = paid.as_object().unwrap().iter().next().unwrap();
    let explained = binary::run(directory, &["explain", &task]);
    assert!(String::from_utf8_lossy(&explained.stdout).contains(key), "it says what to look for");
    let receipt = json!({ "status": 201, "body": refund }).to_string();
    answer("user:local", &["happened", "--receipt", &receipt]);
    let view = wait::until("the end", async || {
        let view = binary::run_json(directory, &["list"], &[0])["tasks"][0].clone();
        (view["state"] == "completed").then_some(view)
    })
    .await;
    assert_eq!(view["id"], task.as_str());
    assert_eq!(payments.paid().await.as_object().unwrap().len(), 1, "it was paid once");
    let letter = binary::run(directory, &["artifacts", &task, "LETTER.txt"]);
    assert!(String::from_utf8_lossy(&letter.stdout).contains("paid back 1300 cents"));
}

#[test]
fn the_digest_script_writes_numbers_as_the_rfc_does() {
    let numbers = "[1424953923781206.25, 0.00001, 1e-6, 1e-7, -0.0, 100.0, 1e21, -1.5e300, 5e-324,
                    2.9514790517935283e20, 9007199254740993]";
    let asked: serde_json::Value = serde_json::from_str(numbers).unwrap();
    let digest = standfast_domain::canonical::approval_digest(&asked);
    let question =
        serde_json::json!({ "task": "t", "step": "s", "asked": asked, "digest": digest });
    let inbox = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&inbox, format!(r#"{{"items": [{{"question": {question}}}]}}"#)).unwrap();
    let mut script = Command::new("python3");
    script.arg(examples_directory().join("python/digest.py")).stdin(inbox.reopen().unwrap());
    assert!(script.output().unwrap().stdout.starts_with(digest.as_bytes()));
}

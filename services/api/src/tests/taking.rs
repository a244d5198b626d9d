//! People who do a step instead of a worker, and who ask somebody else.

use serde_json::{Value, json};

use super::questions::{PeopleFixture, pay};

const STEP: &str = "steps/pay";

impl PeopleFixture {
    async fn on_step(&self, who: &str, task: &str, what: &str, body: &Value) -> (u16, Value) {
        let path = format!("/v1/tasks/{task}/{STEP}/{what}");
        let answer = self.send(who, "POST", &path, body).await;
        (answer.status.as_u16(), answer.json())
    }
}

#[tokio::test]
async fn a_person_takes_a_step_from_its_worker_and_settles_it() {
    let people = PeopleFixture::start().await;
    let step = json!({ "id": "pay", "uses": "echo", "with": { "cents": 5 },
                       "effect": { "class": "none" } });
    let task = people.submit(step, &json!({})).await;
    assert!(people.claim().await.is_some());
    let why = json!({ "reason": "the shop asked me" });
    for changed in [true, false] {
        let (status, taken) = people.on_step("own", &task, "take", &why).await;
        assert_eq!((status, &taken["changed"]), (200, &json!(changed)), "{taken}");
        assert_eq!((&taken["state"], &taken["step_state"]), (&json!("blocked"), &json!("held")));
    }
    let hold = &people.step(&task).await["hold"];
    assert_eq!((&hold["reason"], &hold["ends_by"]), (&json!("taken"), &json!(["user:own"])));
    assert_eq!(hold["message"], "taken by user:own: the shop asked me");
    assert_eq!(hold["suggested"], Value::Null, "the fenced worker may have done the work");
    let beat = json!({ "worker": "w", "attempt": 1, "epoch": 1 });
    let path = format!("/v1/claims/{task}/pay/heartbeat");
    let beaten = people.send("own", "POST", &path, &beat).await;
    assert!(beaten.status == 409 || beaten.json()["cancel"] != Value::Null, "{}", beaten.json());
    let large = json!({ "answer": "respond", "input": "x".repeat(16 << 20) });
    assert_eq!(people.answer("own", &task, &large).await.status, 422, "as for a handler");
    let done = json!({ "answer": "respond", "input": { "by": "hand" } });
    assert_eq!(people.answer("own", &task, &done).await.status, 200);
    let step = people.step(&task).await;
    assert_eq!((&step["state"], &step["output"]), (&json!("succeeded"), &json!({ "by": "hand" })));
}

#[tokio::test]
async fn who_was_asked_asks_somebody_else_who_sees_the_task_then() {
    let people = PeopleFixture::start().await;
    let asking = pay(&json!({ "by": "user:ana" }));
    let task = people.submit(asking, &json!({ "input": { "cents": 5 } })).await;
    let to_eve = json!({ "to": "user:eve", "reason": "beyond me" });
    assert_eq!(people.on_step("eve", &task, "escalate", &to_eve).await.0, 404);
    let to_nobody = json!({ "to": "service:standfast" });
    assert_eq!(people.on_step("ana", &task, "escalate", &to_nobody).await.0, 422);
    let (status, asked) = people.on_step("ana", &task, "escalate", &to_eve).await;
    assert_eq!((status, &asked["changed"]), (200, &json!(true)), "{asked}");
    let page = people.send("eve", "GET", "/v1/inbox", &json!({})).await.json();
    assert_eq!(page["items"][0]["question"]["by"], json!(["user:ana", "user:eve"]), "{page}");
    assert_eq!(people.approve("eve", &task).await.status, 200);
    assert!(people.claim().await.is_some());
}

#[tokio::test]
async fn explain_says_what_is_asked() {
    let people = PeopleFixture::start().await;
    let approval = json!({ "by": "group:finance", "quorum": 2, "scope": "one order" });
    let task = people.submit(pay(&approval), &json!({ "input": { "cents": 5 } })).await;
    assert_eq!(people.approve("ana", &task).await.status, 200);
    let path = format!("/v1/tasks/{task}/explain");
    let explained = people.send("own", "GET", &path, &json!({})).await.json();
    let why = explained["why"]["text"].as_array().unwrap().iter();
    let why: Vec<&str> = why.map(|line| line.as_str().unwrap()).collect();
    for line in [
        "  action: Pays Ana",
        "  scope: one order",
        "  will run: echo {\"cents\":5}",
        "  requires 2 approvals; approved by user:ana",
    ] {
        assert!(why.contains(&line), "{line:?} is missing in {why:#?}");
    }
}

#[tokio::test]
async fn of_an_approval_and_a_rejection_at_the_same_time_one_counts() {
    let people = PeopleFixture::start().await;
    let (mut approved, mut rejected) = (0, 0);
    for turn in 0..200 {
        let asking = pay(&json!({ "by": "group:finance" }));
        let task = people.submit(asking, &json!({ "input": { "cents": turn } })).await;
        let digest = people.question(&task).await["digest"].clone();
        let (yes, no) =
            (json!({ "answer": "approve", "digest": digest }), json!({ "answer": "reject" }));
        let (yes, no) = match turn % 2 {
            0 => tokio::join!(people.answer("ana", &task, &yes), people.answer("ben", &task, &no)),
            _ => {
                let (no, yes) = tokio::join!(
                    people.answer("ben", &task, &no),
                    people.answer("ana", &task, &yes)
                );
                (yes, no)
            }
        };
        let state = people.step(&task).await["state"].clone();
        match (yes.status.as_u16(), no.status.as_u16()) {
            (200, 409) => {
                approved += 1;
                assert_eq!(state, "ready");
                assert_eq!(people.claim().await, Some(json!({ "cents": turn })));
            }
            (409, 200) => {
                rejected += 1;
                assert_eq!(state, "held");
                assert_eq!(people.claim().await, None);
            }
            other => panic!("one of them counts: {other:?}"),
        }
    }
    assert_eq!(approved + rejected, 200);
    assert!(approved > 0 && rejected > 0, "{approved} approved, {rejected} rejected");
}

#[tokio::test]
async fn an_input_that_was_given_is_checked_shown_and_run() {
    let people = PeopleFixture::start().await;
    let before = json!({ "id": "before", "uses": "echo", "effect": { "class": "none" } });
    let mut step = pay(&json!({ "by": "group:finance" }));
    step["needs"] = json!(["before"]);
    step["with"] = json!({ "cents": "${{ steps.before.output.cents }}" });
    let plan = json!({ "kind": "refund", "steps": [before, step] });
    let made = people.send("own", "POST", "/v1/tasks", &plan).await.json();
    let path = format!("/v1/tasks/{}", made["id"].as_str().unwrap());
    let amend = async |body: Value| {
        let answer = people.send("own", "POST", &format!("{path}/amend"), &body).await;
        (answer.status.as_u16(), answer.json())
    };
    for (wrong, pointer) in [
        (json!({ "deadline": "yesterday" }), "/deadline"),
        (json!({ "deadline": "2020-01-01T00:00:00Z" }), "/deadline"),
        (json!({ "inputs": { "pay": "no object" } }), "/inputs/pay"),
    ] {
        let (status, problem) = amend(wrong).await;
        assert_eq!((status, &problem["errors"][0]["pointer"]), (422, &json!(pointer)), "{problem}");
    }
    assert_eq!(amend(json!({ "inputs": { "nothing": {} } })).await.0, 404);
    let right =
        json!({ "goal": "Pay less", "deadline": "2h", "inputs": { "pay": { "cents": 7 } } });
    let (status, amended) = amend(right).await;
    assert_eq!((status, &amended["changed"]), (200, &json!(true)), "{amended}");
    let view = people.send("own", "GET", &path, &json!({})).await.json();
    assert_eq!(view["goal"], "Pay less");

    assert!(people.claim().await.is_some());
    let done = json!({ "worker": "w", "attempt": 1, "epoch": 1, "outcome": { "status": "succeeded", "output": {} } });
    let id = made["id"].as_str().unwrap();
    let complete = format!("/v1/claims/{id}/before/complete");
    let completed = people.send("own", "POST", &complete, &done).await;
    assert_eq!(completed.status, 200, "{}", completed.json());
    let question = people.question(id).await;
    assert_eq!(question["asked"]["input"], json!({ "cents": 7 }));
    assert_eq!(question["asked"]["card"]["modified_by"], "user:own", "who approves knows it");
    assert_eq!(people.approve("ana", id).await.status, 200);
    assert_eq!(people.claim().await, Some(json!({ "cents": 7 })));
    let verified = people.send("own", "GET", &format!("{path}/verify"), &json!({})).await.json();
    assert_eq!(verified["ok"], true, "{verified}");
}

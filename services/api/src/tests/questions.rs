//! What steps ask people: who may answer what, and what an approval is bound to.

use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::{JSON, TestApi, TestResponse, request};

/// An installation with some people.
pub(super) struct PeopleFixture {
    world: TestApi,
    secrets: Vec<(&'static str, String)>,
}

impl PeopleFixture {
    /// `user:own` submits; `user:ana`, `user:ben` and `user:cem` are of `group:finance`.
    pub(super) async fn start() -> Self {
        let world = TestApi::open().await;
        let mut secrets = vec![("own", world.token(Role::Admin, "user:own").await)];
        for name in ["ana", "ben", "cem"] {
            let who = Principal::new(format!("user:{name}")).unwrap();
            let groups = [Principal::new("group:finance").unwrap()].into();
            let grant = TokenGrant { groups, ..TokenGrant::new(who, Role::Participant) };
            secrets.push((name, world.api.tokens().issue(grant).await.unwrap().secret));
        }
        secrets.push(("eve", world.token(Role::Publisher, "user:eve").await));
        Self { world, secrets }
    }

    pub(super) async fn send(
        &self,
        who: &str,
        method: &str,
        path: &str,
        body: &Value,
    ) -> TestResponse {
        let secret = &self.secrets.iter().find(|(name, _)| *name == who).unwrap().1;
        let token = format!("Bearer {secret}");
        let headers = [JSON, ("authorization", token.as_str())];
        self.world.send(request(method, path, &headers, body.to_string())).await
    }

    /// Submits a plan with one step.
    pub(super) async fn submit(&self, step: Value, more: &Value) -> String {
        let mut plan = json!({ "kind": "refund", "steps": [step] });
        plan.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let made = self.send("own", "POST", "/v1/tasks", &plan).await;
        assert_eq!(made.status, 201, "{}", made.json());
        made.json()["id"].as_str().unwrap().to_owned()
    }

    pub(super) async fn question(&self, task: &str) -> Value {
        let path = format!("/v1/tasks/{task}/steps/pay/question");
        let asked = self.send("own", "GET", &path, &json!({})).await;
        assert_eq!(asked.status, 200, "{}", asked.json());
        asked.json()
    }

    pub(super) async fn answer(&self, who: &str, task: &str, answer: &Value) -> TestResponse {
        self.send(who, "POST", &format!("/v1/tasks/{task}/steps/pay/answers"), answer).await
    }

    /// Approves what is asked now.
    pub(super) async fn approve(&self, who: &str, task: &str) -> TestResponse {
        let digest = self.question(task).await["digest"].clone();
        self.answer(who, task, &json!({ "answer": "approve", "digest": digest })).await
    }

    pub(super) async fn step(&self, task: &str) -> Value {
        self.send("own", "GET", &format!("/v1/tasks/{task}/steps/pay"), &json!({})).await.json()
    }

    /// Lets a worker take the step; gives its input.
    pub(super) async fn claim(&self) -> Option<Value> {
        let body = json!({ "worker": "w", "queue": "default", "handlers": ["echo"] });
        let claimed = self.send("own", "POST", "/v1/claims", &body).await;
        (claimed.status == 200).then(|| claimed.json()["input"].clone())
    }
}

pub(super) fn pay(approval: &Value) -> Value {
    json!({ "id": "pay", "uses": "echo", "with": { "cents": "${{ input.cents }}" },
            "effect": { "class": "irreversible", "target": "ana", "says": "Pays Ana" },
            "approval": approval })
}

#[tokio::test]
async fn an_approval_is_for_exactly_what_was_shown() {
    let people = PeopleFixture::start().await;
    let step = pay(&json!({ "by": "group:finance", "scope": "${{ input.cents }} cents, once" }));
    let task = people.submit(step, &json!({ "input": { "cents": 82_000 } })).await;
    let question = people.question(&task).await;
    assert_eq!(question["asked"]["input"], json!({ "cents": 82_000 }));
    let card = json!({ "scope": "82000 cents, once", "says": "Pays Ana" });
    assert_eq!(question["asked"]["card"], card);
    assert_eq!(question["digest"], digest_hex(&question["asked"]), "anybody can compute it");
    assert!(people.claim().await.is_none(), "nothing runs unapproved");
    for (digest, why) in
        [(json!(null), "pass its digest"), (json!("0123456789ab"), "differs from the one you")]
    {
        let body = json!({ "answer": "approve", "digest": digest });
        let refused = people.answer("ana", &task, &body).await;
        assert_eq!(refused.status, 409, "{}", refused.json());
        assert!(refused.json()["detail"].as_str().unwrap().contains(why), "{}", refused.json());
    }
    let start = &question["digest"].as_str().unwrap()[..8];
    let approved =
        people.answer("ana", &task, &json!({ "answer": "approve", "digest": start })).await;
    assert_eq!(approved.status, 200, "{}", approved.json());
    assert_eq!(people.claim().await, Some(json!({ "cents": 82_000 })));
    assert_eq!(people.approve_again(&task, start).await, 409, "nothing is asked any more");
}

impl PeopleFixture {
    async fn approve_again(&self, task: &str, digest: &str) -> u16 {
        let body = json!({ "answer": "approve", "digest": digest });
        self.answer("ben", task, &body).await.status.as_u16()
    }
}

#[tokio::test]
async fn only_who_was_asked_answers_and_each_counts_once() {
    let people = PeopleFixture::start().await;
    let approval = json!({ "by": ["user:ana", "user:ben", "user:own"], "quorum": 2,
                           "owner": false });
    let task = people.submit(pay(&approval), &json!({ "input": { "cents": 5 } })).await;
    assert_eq!(people.approve("own", &task).await.status, 403, "the owner may not");
    assert_eq!(people.approve("cem", &task).await.status, 404, "nobody has named them");
    for _ in 0..2 {
        assert_eq!(people.approve("ana", &task).await.status, 200);
        assert_eq!(people.question(&task).await["approved_by"], json!(["user:ana"]));
        assert!(people.claim().await.is_none());
    }
    assert_eq!(people.approve("ben", &task).await.status, 200);
    assert!(people.claim().await.is_some());
}

#[tokio::test]
async fn another_input_is_another_question() {
    let people = PeopleFixture::start().await;
    let approval = json!({ "by": "group:finance", "quorum": 2 });
    let task = people.submit(pay(&approval), &json!({ "input": { "cents": 820 } })).await;
    let before = people.question(&task).await["digest"].clone();
    assert_eq!(people.approve("ana", &task).await.status, 200);
    let modify = json!({ "answer": "modify", "digest": before, "input": { "cents": 810 } });
    let modified = people.answer("ben", &task, &modify).await;
    assert_eq!(modified.status, 200, "{}", modified.json());
    let question = people.question(&task).await;
    assert_eq!(question["approved_by"], json!(["user:ben"]), "the first vote is void");
    assert_eq!(question["asked"]["card"]["modified_by"], "user:ben");
    assert_eq!(question["digest"], digest_hex(&question["asked"]));
    let stale = json!({ "answer": "approve", "digest": before });
    assert_eq!(people.answer("cem", &task, &stale).await.status, 409);
    assert_eq!(people.approve("cem", &task).await.status, 200);
    assert_eq!(people.claim().await, Some(json!({ "cents": 810 })));
}

#[tokio::test]
async fn a_no_fails_the_step_and_a_retry_asks_anew() {
    let people = PeopleFixture::start().await;
    let task = people
        .submit(pay(&json!({ "by": "group:finance" })), &json!({ "input": { "cents": 5 } }))
        .await;
    let reject = json!({ "answer": "reject", "note": "too much" });
    assert_eq!(people.answer("ana", &task, &reject).await.status, 200);
    let step = people.step(&task).await;
    assert_eq!((&step["state"], &step["hold"]["reason"]), (&json!("held"), &json!("failures")));
    let message = step["hold"]["message"].as_str().unwrap();
    assert!(message.contains("rejected by user:ana: too much"), "{message}");
    assert_eq!(people.answer("own", &task, &json!({ "answer": "retry" })).await.status, 200);
    assert!(people.claim().await.is_none(), "it is asked about again");
    assert_eq!(people.approve("ben", &task).await.status, 200);
    assert!(people.claim().await.is_some());
}

#[tokio::test]
async fn a_plan_can_have_all_effects_of_a_class_approved() {
    let people = PeopleFixture::start().await;
    let mut step = pay(&json!({}));
    step.as_object_mut().unwrap().remove("approval");
    let plan = json!({ "input": { "cents": 5 }, "approvers": ["group:finance"],
                       "lease": { "approve": ["irreversible"] } });
    let task = people.submit(step, &plan).await;
    assert_eq!(people.question(&task).await["by"], json!(["group:finance"]));
    assert!(people.claim().await.is_none());
    assert_eq!(people.approve("cem", &task).await.status, 200);
    assert!(people.claim().await.is_some());
}

#[tokio::test]
async fn a_step_can_be_nothing_but_the_question() {
    let people = PeopleFixture::start().await;
    let step = json!({ "id": "pay", "uses": "input", "with": { "by": "user:ana",
        "says": "Which region?",
        "schema": { "type": "object", "properties": { "region": { "enum": ["eu", "us"] } } } } });
    let task = people.submit(step, &json!({})).await;
    let respond = |region: &str| json!({ "answer": "respond", "input": { "region": region } });
    let wrong = people.answer("ana", &task, &respond("mars")).await;
    assert_eq!(wrong.status, 422);
    assert_eq!(wrong.json()["errors"][0]["pointer"], "/input/region");
    assert_eq!(people.answer("ana", &task, &respond("eu")).await.status, 200);
    let step = people.step(&task).await;
    assert_eq!((&step["state"], &step["output"]["region"]), (&json!("succeeded"), &json!("eu")));

    let step = json!({ "id": "pay", "uses": "approval", "with": { "by": "user:ana",
        "says": "Ship it?", "input": { "version": 2 } } });
    let task = people.submit(step, &json!({})).await;
    assert_eq!(people.question(&task).await["asked"]["input"], json!({ "version": 2 }));
    assert_eq!(people.approve("ana", &task).await.status, 200);
    assert_eq!(people.step(&task).await["output"], json!({ "version": 2 }));
}

#[tokio::test]
async fn an_inbox_has_what_waits_for_its_owner_and_nothing_else() {
    let people = PeopleFixture::start().await;
    let for_ana = pay(&json!({ "by": "user:ana" }));
    let input = json!({ "input": { "cents": 5 } });
    let first = people.submit(for_ana, &input).await;
    let second = people.submit(pay(&json!({ "by": "group:finance" })), &input).await;
    for (who, expected) in
        [("ana", vec![&first, &second]), ("ben", vec![&second]), ("eve", vec![]), ("own", vec![])]
    {
        let page = people.send(who, "GET", "/v1/inbox", &json!({})).await.json();
        let items = page["items"].as_array().unwrap();
        let tasks: Vec<&str> = items.iter().map(|item| item["task"].as_str().unwrap()).collect();
        assert_eq!(tasks, expected, "{who}: {page}");
        assert!(items.iter().all(|item| item["question"]["digest"].is_string()));
    }
}

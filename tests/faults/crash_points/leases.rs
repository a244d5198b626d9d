//! Twenty steps compete for a budget that covers one. After any crash, spending is exact and
//! nothing stays reserved.

use futures::StreamExt;
use serde_json::json;
use standfast_protocol::leases::LeaseView;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use super::crashing_process;

const CLAIM: &str = "5s";
/// Where a worker dies, and how many handlers start in all. What a lost attempt may have spent
/// counts, whether its handler started or not.
const CASES: [(&str, usize); 9] = [
    ("", 1), // nobody dies
    ("claim.before", 1),
    ("claim.stored", 0),
    ("handler.before", 0),
    ("handler.after", 1),
    ("complete.before", 1),
    ("complete.stored", 1),
    ("ack.before", 1),
    ("ack.after", 1),
];

#[tokio::test(flavor = "multi_thread")]
async fn of_twenty_steps_that_start_at_once_one_is_paid() {
    let mut own = ServiceInstallation::start(CLAIM).await;
    own.queues = CASES.iter().map(|(point, _)| queue(point)).collect();
    let _api = own.start_api().await;
    let _processes = [own.start_process(&["scheduler"]), own.start_process(&["worker"])];
    let own = &own;
    let running = CASES.iter().map(|(point, starts)| pays_one(own, point, *starts));
    assert_eq!(
        futures::stream::iter(running).buffer_unordered(CASES.len()).count().await,
        CASES.len()
    );
}

fn queue(point: &str) -> String {
    format!("paid{point}")
}

async fn pays_one(own: &ServiceInstallation, point: &str, starts: usize) {
    let (queue, ledger) = (queue(point), own.path().join(format!("paid-{point}")));
    let step = |id: &str, usd: &str, queue: &str| {
        let script = "echo $STANDFAST_STEP >> $LEDGER; echo \"{\\\"cost\\\": {\\\"usd\\\": $USD}}\" > $STANDFAST_OUTCOME";
        json!({ "id": id, "uses": "exec", "queue": queue, "cost": { "estimate": { "usd": usd } },
                "retry": { "backoff": "0s" },
                "with": { "command": ["sh", "-c", script], "env": { "LEDGER": ledger, "USD": usd } } })
    };
    let mut steps = vec![step("first", "9.5", "default")];
    steps.extend((0..20).map(|number| {
        let mut step = step(&format!("part{number}"), "0.4", &queue);
        step["needs"] = json!(["first"]);
        step
    }));
    let lease = json!({ "limits": { "usd": 10 } });
    let plan = json!({ "kind": "paid", "lease": lease, "steps": steps });
    let arguments = ["worker", "--queue", &queue, "--concurrency", "4"];
    let mut first = match point {
        "" => own.start_process(&arguments),
        _ => crashing_process::start_with_crash_point(own, &arguments, point, 1),
    };
    let task = own.client().submit(plan).await.unwrap().id;
    if !point.is_empty() {
        crashing_process::wait_for_crash(&mut first, point).await;
    }
    let _other = own.start_process(&arguments);

    let view = wait::until(&format!("a question about money after {point}"), async || {
        let view = own.client().get(&task).await.ok()?;
        view.holds.iter().any(|hold| hold.reason == "limit").then_some(view)
    })
    .await;
    assert_eq!(view.cost_usd_micros, 9_900_000, "{point}");
    let LeaseView { limits, .. } = own.client().lease(&task).await.unwrap();
    let usd = (limits[0].spent_micros, limits[0].reserved_micros);
    assert_eq!(usd, (9_900_000, 0), "{point}");
    let started = std::fs::read_to_string(&ledger).unwrap();
    assert_eq!(started.lines().count(), 1 + starts, "{point}: {started}");
    assert!(own.client().verify(&task).await.unwrap().ok, "{point}");
}

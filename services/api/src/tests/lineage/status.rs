//! A task's status is read in several round trips, while the task changes.

use serde_json::json;

use super::Function;

#[tokio::test]
async fn a_pending_approval_stays_listed_while_its_function_suspends() {
    // Each iteration starts the suspension at another point of the reads.
    for yields in 0..20 {
        let mut function = Function::start(json!({})).await;
        function.call("refund", json!(0), json!({ "approval": true }), json!({})).await;
        let suspend = async {
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            function.await_last().await;
        };
        let poll = async {
            for _ in 0..100 {
                let task = function.task.get("").await;
                assert_eq!(task["holds"][0]["reason"], "approval", "{task}");
                if task["state"] == "waiting" {
                    break;
                }
            }
        };
        tokio::join!(suspend, poll);
    }
}

//! The ways to start the function `bill`. A fork is another, which the actions draw.

use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::Queue;
use standfast_engine::ports::{Broker, BrokerMessage, MessageDestination};
use standfast_protocol::amqp::TOKEN_HEADER;

use super::code::QUEUE;
use crate::broker::{INTAKE_QUEUE, TRIGGER_QUEUE};
use crate::guarantees::client::{Client, UNAVAILABLE};
use crate::guarantees::plans::{ADMIN, APPROVERS, MANAGER, OWNER, RESTRICTED};
use crate::guarantees::sessions::{POLL_INTERVAL, submit};
use crate::trace::pause;

const SCHEDULE: &str = "/v1/schedules/app";
/// Polls after which a message is published again, because its queue may have been lost.
const POLLS_PER_MESSAGE: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A start by name over HTTP.
    Name,
    /// A plan with a function step.
    Plan,
    Amqp,
    Schedule,
    Trigger,
}

impl Entry {
    pub const ALL: [Self; 5] = [Self::Name, Self::Plan, Self::Amqp, Self::Schedule, Self::Trigger];

    pub fn plan(self, client: &Client, job: usize, is_early: bool, has_other_steps: bool) -> Value {
        let mut plan = json!({
            "kind": format!("job-{job}"),
            "input": { "cents": client.new_amount() },
            "operators": [ADMIN, RESTRICTED],
            "approvers": APPROVERS,
            "viewers": [MANAGER],
            "wait_for_handlers": is_early,
        });
        // Like `approvers`, these try to remove terms of the definition.
        plan["lease"] = json!({ "approve": [], "limits": { "usd": 1_000 } });
        if client.world.chance(300) {
            plan["lease"]["for"] = json!("7200s");
        }
        if self == Self::Plan {
            let main = json!({ "id": "main", "uses": "bill", "function": true, "queue": QUEUE });
            let timer = json!({ "id": "timer-0", "uses": "timer", "with": { "for": "500ms" } });
            plan["steps"] = if has_other_steps { json!([main, timer]) } else { json!([main]) };
        } else {
            (plan["function"], plan["queue"]) = (json!("bill"), json!(QUEUE));
        }
        plan
    }

    /// Returns the job's first task.
    pub async fn start(self, client: &Client, job: usize, plan: &Value) -> Option<usize> {
        let message = match self {
            Self::Name | Self::Plan => return submit(client, "app", job, plan).await,
            Self::Amqp => Some((INTAKE_QUEUE, plan)),
            Self::Schedule => {
                save(client, OWNER, SCHEDULE, json!({ "every": "1s", "plan": plan })).await?;
                None
            }
            Self::Trigger => {
                let trigger = json!({ "exchange": "shop", "routing_key": "due", "plan": plan });
                save(client, ADMIN, "/v1/triggers/app", trigger).await?;
                Some((TRIGGER_QUEUE, &plan["input"]))
            }
        };
        loop {
            if let Some((queue, body)) = message {
                publish(client, queue, body).await;
            }
            for _ in 0..POLLS_PER_MESSAGE {
                pause(POLL_INTERVAL).await;
                let task = client.journal().tasks.iter().position(|task| task.job == job);
                if task.is_some() {
                    return task;
                }
            }
        }
    }

    /// Deletes the schedule, after more of its runs have come due.
    pub async fn finish(self, client: &Client) {
        if self == Self::Schedule {
            pause(client.world.random_duration(0, 5_000)).await;
            while client.delete(OWNER, SCHEDULE).await.0 == UNAVAILABLE {
                pause(POLL_INTERVAL).await;
            }
        }
    }
}

async fn save(client: &Client, user: &str, path: &str, body: Value) -> Option<()> {
    loop {
        match client.request_by("PUT", user, path, "", &body).await {
            (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
            (..300, _) => return Some(()),
            (_, problem) => {
                client.journal().violations.push(format!("submission: {path}: {problem}"));
                return None;
            }
        }
    }
}

async fn publish(client: &Client, queue: &str, body: &Value) {
    client.world.trace.record(OWNER, format_args!("publishes to {queue}: {body}"));
    let message = BrokerMessage {
        destination: MessageDestination::Steps(Queue::new(queue).unwrap()),
        message_id: "app".to_owned(),
        correlation_id: None,
        headers: vec![(TOKEN_HEADER.to_owned(), client.token(OWNER).to_owned())],
        body: body.to_string().into(),
    };
    let queues = client.world.queues.lock().unwrap().clone();
    queues.publish(vec![message], Duration::ZERO).await;
}

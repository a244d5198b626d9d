//! API path templates with `{name}` placeholders.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Submit with POST, list with GET.
pub const TASKS: &str = "/v1/tasks";
/// Submits several tasks.
pub const TASK_BATCH: &str = "/v1/tasks/batch";
/// The number of tasks in each state.
pub const TASK_COUNTS: &str = "/v1/tasks/counts";
/// Notifications that tasks have changed, as server-sent events.
pub const UPDATES: &str = "/v1/updates/stream";
/// The result of a task.
pub const RESULT: &str = "/v1/tasks/{id}/result";
/// The results of several tasks.
pub const RESULTS: &str = "/v1/results";
/// One task.
pub const TASK: &str = "/v1/tasks/{id}";
/// A task's input.
pub const TASK_INPUT: &str = "/v1/tasks/{id}/input";
/// A task's explanation.
pub const EXPLAIN: &str = "/v1/tasks/{id}/explain";
/// A task's checkpoints.
pub const CHECKPOINTS: &str = "/v1/tasks/{id}/checkpoints";
/// The steps of one task.
pub const STEPS: &str = "/v1/tasks/{id}/steps";
/// One step.
pub const STEP: &str = "/v1/tasks/{id}/steps/{step}";
/// A step's child tasks.
pub const CHILDREN: &str = "/v1/tasks/{id}/steps/{step}/children";
/// The log of one attempt of a step.
pub const STEP_LOG: &str = "/v1/tasks/{id}/steps/{step}/log";
/// A task's side effects.
pub const TASK_EFFECTS: &str = "/v1/tasks/{id}/effects";
/// The artifacts of one task.
pub const ARTIFACTS: &str = "/v1/tasks/{id}/artifacts";
/// An artifact's content.
pub const ARTIFACT: &str = "/v1/tasks/{id}/artifacts/{step}/{name}";
/// The events of one task, as pages or as a stream.
pub const EVENTS: &str = "/v1/tasks/{id}/events";
/// The chunks that a task's steps emit, as server-sent events.
pub const STREAM: &str = "/v1/tasks/{id}/stream";
/// A task's standing approvals.
pub const STANDING_APPROVALS: &str = "/v1/tasks/{id}/standing-approvals";
/// The standing approvals of one tool.
pub const STANDING_APPROVAL: &str = "/v1/tasks/{id}/standing-approvals/{name}";
/// Announces the version of a data source.
pub const SOURCES: &str = "/v1/sources";
/// The chunks of an attempt.
pub const CLAIM_CHUNKS: &str = "/v1/claims/{task}/{step}/chunks";
/// The data sources of an attempt.
pub const CLAIM_SOURCES: &str = "/v1/claims/{task}/{step}/sources";
/// The workspace of an attempt.
pub const CLAIM_WORKSPACE: &str = "/v1/claims/{task}/{step}/workspace";
/// Answers to a hold of the task itself, or to its only open hold.
pub const TASK_ANSWERS: &str = "/v1/tasks/{id}/answers";
/// Answers to a hold of one step.
pub const STEP_ANSWERS: &str = "/v1/tasks/{id}/steps/{step}/answers";
/// A step's approval or input request: [`crate::questions::Question`].
pub const QUESTION: &str = "/v1/tasks/{id}/steps/{step}/question";
/// Takes over a step manually: [`crate::taking::TakeRequest`].
pub const TAKE: &str = "/v1/tasks/{id}/steps/{step}/take";
/// Adds an approver to a step: [`crate::taking::EscalateRequest`].
pub const ESCALATE: &str = "/v1/tasks/{id}/steps/{step}/escalate";
/// The holds awaiting the caller: [`crate::questions::InboxPage`].
pub const INBOX: &str = "/v1/inbox";
/// Sends a signal to one task.
pub const TASK_SIGNALS: &str = "/v1/tasks/{id}/signals";
/// Sends a signal to all tasks that wait for it.
pub const SIGNALS: &str = "/v1/signals";
/// Cancels a task.
pub const STOP: &str = "/v1/tasks/{id}/stop";
/// Previews a cancellation: [`crate::stops::StopPlan`].
pub const STOP_PLAN: &str = "/v1/tasks/{id}/stop-plan";
/// A cancellation report: [`crate::stops::Settlement`].
pub const SETTLEMENT: &str = "/v1/tasks/{id}/settlement";
/// Cancels one attempt, so that the step is retried.
pub const ATTEMPT_STOP: &str = "/v1/tasks/{id}/steps/{step}/attempts/{attempt}/stop";
/// Deletes the finished tasks that match a filter.
pub const PURGES: &str = "/v1/purges";
/// Previews a bulk purge.
pub const PURGES_COUNT: &str = "/v1/purges/count";
/// Cancels the tasks that match a filter.
pub const STOPS: &str = "/v1/stops";
/// Previews a bulk cancellation.
pub const STOPS_COUNT: &str = "/v1/stops/count";
/// Pauses one task.
pub const PAUSE: &str = "/v1/tasks/{id}/pause";
/// Resumes one task.
pub const RESUME: &str = "/v1/tasks/{id}/resume";
/// Rewinds a task.
pub const REWIND: &str = "/v1/tasks/{id}/rewind";
/// Previews a rewind.
pub const REWIND_PLAN: &str = "/v1/tasks/{id}/rewind/plan";
/// Forks one task.
pub const FORKS: &str = "/v1/tasks/{id}/forks";
/// Previews a fork.
pub const FORK_PLAN: &str = "/v1/tasks/{id}/forks/plan";
/// Rewinds the failed steps of tasks that match a filter.
pub const REWINDS: &str = "/v1/rewinds";
/// Previews a bulk rewind.
pub const REWINDS_COUNT: &str = "/v1/rewinds/count";
/// Changes a task's goal, deadline or pending step inputs.
pub const AMEND: &str = "/v1/tasks/{id}/amend";
/// A task's budget, permissions and spending.
pub const LEASE: &str = "/v1/tasks/{id}/lease";
/// Transfers a task to another owner.
pub const HAND_OVER: &str = "/v1/tasks/{id}/hand-over";
/// Verifies a task's history.
pub const VERIFY: &str = "/v1/tasks/{id}/verify";
/// Repairs a task's corrupt records.
pub const REPAIR: &str = "/v1/tasks/{id}/repair";
/// Webhooks, [`crate::webhooks::AddWebhookRequest`] and [`crate::webhooks::WebhookList`].
pub const WEBHOOKS: &str = "/v1/webhooks";
/// Deletes a webhook.
pub const WEBHOOK: &str = "/v1/webhooks/{name}";
/// Re-enables a disabled webhook.
pub const WEBHOOK_ENABLE: &str = "/v1/webhooks/{name}/enable";
/// Replaces a signing secret, [`crate::webhooks::RotateWebhookRequest`].
pub const WEBHOOK_ROTATE: &str = "/v1/webhooks/{name}/rotate";
/// The caller's identity, and browser sign-in and sign-out: [`crate::sessions::SessionView`].
pub const SESSION: &str = "/v1/session";
/// POST announces a worker; GET lists online workers as a [`crate::workers::WorkerList`].
pub const WORKERS: &str = "/v1/workers";
/// A client's WebSocket connection.
pub const CLIENT_CONNECT: &str = "/v1/connect";
/// A worker's WebSocket connection.
pub const WORKER_CONNECT: &str = "/v1/workers/connect";
/// A named app.
pub const APP: &str = "/v1/apps/{name}";
/// The queues, [`crate::queues::QueueList`].
pub const QUEUES: &str = "/v1/queues";
/// Changes a queue's settings, [`crate::queues::QueueChange`].
pub const QUEUE: &str = "/v1/queues/{name}";
/// Concurrency and rate limits, [`crate::flow::LimitList`] and [`crate::flow::LimitChange`].
pub const LIMITS: &str = "/v1/limits";
/// Schedules, [`crate::schedules::ScheduleList`].
pub const SCHEDULES: &str = "/v1/schedules";
/// One schedule, [`crate::schedules::ScheduleRequest`].
pub const SCHEDULE: &str = "/v1/schedules/{name}";
/// Validates a schedule without saving it.
pub const SCHEDULE_PREVIEW: &str = "/v1/schedules/{name}/preview";
/// Pauses a schedule.
pub const SCHEDULE_PAUSE: &str = "/v1/schedules/{name}/pause";
/// Resumes a schedule.
pub const SCHEDULE_RESUME: &str = "/v1/schedules/{name}/resume";
/// Starts a run of a schedule now.
pub const SCHEDULE_TRIGGER: &str = "/v1/schedules/{name}/trigger";
/// Starts past runs of a schedule, [`crate::schedules::BackfillRequest`].
pub const SCHEDULE_BACKFILL: &str = "/v1/schedules/{name}/backfill";
/// Event triggers, [`crate::triggers::TriggerList`].
pub const TRIGGERS: &str = "/v1/triggers";
/// One trigger, [`crate::triggers::TriggerRequest`].
pub const TRIGGER: &str = "/v1/triggers/{name}";
/// Sends a message to a trigger, [`crate::triggers::TriggerEvent`].
pub const TRIGGER_EVENTS: &str = "/v1/triggers/{name}/events";
/// The URL of a trigger's inbound webhook.
pub const HOOK: &str = "/v1/hooks/{name}";
/// The caller's conversations.
pub const CONVERSATIONS: &str = "/v1/conversations";
/// One conversation. This and the next paths take a [`crate::conversations::ConversationQuery`].
pub const CONVERSATION: &str = "/v1/conversations/{name}";
/// A conversation's messages.
pub const CONVERSATION_MESSAGES: &str = "/v1/conversations/{name}/messages";
/// A conversation's state.
pub const CONVERSATION_STATE: &str = "/v1/conversations/{name}/state";
/// The events of all turns.
pub const CONVERSATION_STREAM: &str = "/v1/conversations/{name}/stream";
/// Stops a turn.
pub const CONVERSATION_STOP: &str = "/v1/conversations/{name}/stop";
/// Closes a conversation.
pub const CONVERSATION_CLOSE: &str = "/v1/conversations/{name}/close";
/// Task statistics by kind: [`crate::reports::ReportPage`].
pub const REPORT: &str = "/v1/report";
/// Statistics for all matching tasks: [`crate::reports::ReportTotals`].
pub const REPORT_TOTALS: &str = "/v1/report/totals";
/// Claims an attempt.
pub const CLAIMS: &str = "/v1/claims";
/// Renews a claim.
pub const HEARTBEAT: &str = "/v1/claims/{task}/{step}/heartbeat";
/// Reserves budget for an attempt.
pub const RESERVE: &str = "/v1/claims/{task}/{step}/reserve";
/// Reserves as much budget as is free, up to an amount.
pub const HEADROOM: &str = "/v1/claims/{task}/{step}/headroom";
/// Makes the calls of a function and returns their results.
pub const SYNC: &str = "/v1/claims/{task}/{step}/sync";
/// The builds, and how many open functions each has.
pub const BUILDS: &str = "/v1/builds";
/// The open functions.
pub const FUNCTIONS: &str = "/v1/functions";
/// A trial replay of a function.
pub const REPLAY: &str = "/v1/tasks/{id}/steps/{step}/replay";
/// The journal of a function.
pub const JOURNAL: &str = "/v1/tasks/{id}/steps/{step}/journal";
/// Long-polls for an attempt's cancellation.
pub const CONTROL: &str = "/v1/claims/{task}/{step}/control";
/// Ends an attempt with its outcome.
pub const COMPLETE: &str = "/v1/claims/{task}/{step}/complete";
/// Releases a claim without counting it against the retry limit.
pub const HAND_BACK: &str = "/v1/claims/{task}/{step}/hand-back";
/// Records the intent to perform a side effect.
pub const EFFECT: &str = "/v1/claims/{task}/{step}/effects/{name}";
/// Reports that a side effect was applied.
pub const EFFECT_RECEIPT: &str = "/v1/claims/{task}/{step}/effects/{name}/receipt";
/// Reports that a side effect was not applied.
pub const EFFECT_NOT_APPLIED: &str = "/v1/claims/{task}/{step}/effects/{name}/not-landed";
/// Appends to the log of an attempt.
pub const CLAIM_LOG: &str = "/v1/claims/{task}/{step}/log";
/// Uploads an artifact.
pub const CLAIM_ARTIFACT: &str = "/v1/claims/{task}/{step}/artifacts/{name}";
/// The values that a task has published.
pub const PUBLISHED: &str = "/v1/tasks/{id}/published";
/// The values that the turns of a conversation have published.
pub const CONVERSATION_PUBLISHED: &str = "/v1/conversations/{name}/published";
/// The budget of a tenant.
pub const TENANT_BUDGET: &str = "/v1/tenants/{name}/budget";
/// Completes a wait. The last segment is the credential.
pub const CALLBACK: &str = "/v1/callbacks/{name}";
/// Creates a scoped token or an approval link.
pub const SCOPED_TOKENS: &str = "/v1/scoped-tokens";
/// The task or conversation of a scoped token.
pub const SCOPE: &str = "/v1/scope";
/// Its events.
pub const SCOPE_STREAM: &str = "/v1/scope/stream";
/// Sends it a message or signal.
pub const SCOPE_MESSAGES: &str = "/v1/scope/messages";
/// Stops it.
pub const SCOPE_STOP: &str = "/v1/scope/stop";
/// Answers one of its requests.
pub const SCOPE_ANSWERS: &str = "/v1/scope/answers";
/// The JSON Schema of a plan.
pub const PLAN_SCHEMA: &str = "/v1/plan-schema.json";
/// `GET`: the state of recovery mode. `POST`: ends it, or dismisses an effect.
pub const RECOVERY: &str = "/v1/recovery";
/// The OpenAPI document.
pub const OPENAPI: &str = "/openapi.json";
/// The health check.
pub const HEALTH: &str = "/healthz";

/// Fills a template's placeholders in order, encoding each value as one path segment.
///
/// Placeholders without a value are kept, so the request fails with 404 instead of addressing a
/// different resource.
pub fn fill(template: &str, values: &[&str]) -> String {
    let mut path = String::with_capacity(template.len() + 32);
    let mut values = values.iter();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        path.push_str(before);
        let (place, after) = after.split_once('}').unwrap_or((after, ""));
        match values.next() {
            Some(value) => push_segment(&mut path, value),
            None => path.extend(["{", place, "}"]),
        }
        rest = after;
    }
    path.push_str(rest);
    path
}

/// Percent-encodes a path segment. A segment of only dots is encoded too, because `.` and `..` have
/// a special meaning in paths.
fn push_segment(path: &mut String, value: &str) {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.');
    let only_dots = value.bytes().all(|byte| byte == b'.');
    path.extend(utf8_percent_encode(value, if only_dots { NON_ALPHANUMERIC } else { RESERVED }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_filled_in_order_and_encoded() {
        assert_eq!(fill(TASKS, &[]), "/v1/tasks");
        assert_eq!(fill(ARTIFACT, &["t1", "a", "x/y z"]), "/v1/tasks/t1/artifacts/a/x%2Fy%20z");
        assert_eq!(fill(TASK, &[".."]), "/v1/tasks/%2E%2E");
        assert_eq!(fill(STEP, &["t1"]), "/v1/tasks/t1/steps/{step}");
    }
}

//! Works out what a bulk remedy would do to one task.

use std::collections::BTreeSet;

use serde::Serialize;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::holds::HoldView;
use standfast_protocol::questions::AnswerBody;
use standfast_protocol::rewinds::{RewindPlan, RewindRequest};
use standfast_protocol::tasks::{TaskState, TaskView};
use standfast_sdk::Client;

use crate::commands::control::retry_plan::plan_retry;
use crate::commands::control::rewind_plan;
use crate::failure::CliError;
use crate::output::OutputStyle;
use crate::show::questions;
use crate::text;

/// What to do with each task.
pub enum Remedy {
    Retry,
    Answer(Box<AnswerBody>),
    /// Rewind to this step, call or checkpoint.
    RewindTo(String),
}

impl Remedy {
    pub(super) fn past_tense(&self) -> &'static str {
        match self {
            Self::Retry => "retried",
            Self::Answer(_) => "answered",
            Self::RewindTo(_) => "rewound",
        }
    }

    /// Rejects an unknown answer, and one whose data can only be right for one task.
    pub(super) fn require_valid(&self) -> Result<(), CliError> {
        let Self::Answer(body) = self else { return Ok(()) };
        match Answer::parse(&body.answer) {
            None => {
                let known = Vec::from_iter(Answer::ALL.iter().map(|it| it.as_str())).join(", ");
                Err(CliError::usage(format!(
                    "expected one of the answers {known}; found `{}`",
                    body.answer
                )))
            }
            Some(answer) if answer == Answer::Modify || body.receipt.is_some() => {
                Err(CliError::usage("`modify` and --receipt require a task ID"))
            }
            Some(_) => Ok(()),
        }
    }
}

/// One previewed change.
#[derive(Serialize)]
pub(super) struct Change {
    pub task: String,
    /// The lines that describe it.
    pub preview: Vec<String>,
    #[serde(skip)]
    request: Request,
}

enum Request {
    Answer { step: Option<String>, body: AnswerBody },
    Rewind(RewindRequest),
}

impl Change {
    fn rewind(task: &TaskView, request: RewindRequest, plan: &RewindPlan) -> Vec<Self> {
        let request = Request::Rewind(RewindRequest { digest: plan.digest.clone(), ..request });
        vec![Self { task: task.id.clone(), preview: rewind_plan::lines(plan), request }]
    }

    pub async fn apply(&self, client: &Client) -> Result<(), CliError> {
        match &self.request {
            Request::Answer { step, body } => {
                drop(client.respond(&self.task, step.as_deref(), body).await?)
            }
            Request::Rewind(request) => drop(client.rewind(&self.task, request).await?),
        }
        Ok(())
    }
}

pub(super) struct Planner<'a> {
    pub client: &'a Client,
    pub remedy: &'a Remedy,
    pub filter: &'a BulkFilter,
    pub step: &'a Option<String>,
    pub reason: &'a Option<String>,
}

impl Planner<'_> {
    /// Returns at least one change, or why there is none.
    pub async fn plan(&self, task: &TaskView) -> Result<Vec<Change>, CliError> {
        let reason = self.reason.clone();
        match self.remedy {
            Remedy::RewindTo(to) => {
                let request = RewindRequest { to: Some(to.clone()), reason, ..Default::default() };
                let plan = self.client.rewind_preview(&task.id, &request).await?;
                Ok(Change::rewind(task, request, &plan))
            }
            Remedy::Retry if task.state == TaskState::Failed => {
                let plan = plan_retry(self.client, &task.id, self.step.as_deref(), reason).await?;
                Ok(Change::rewind(task, plan.request, &plan.preview))
            }
            Remedy::Retry => {
                let body =
                    AnswerBody { answer: "retry".to_owned(), note: reason, ..Default::default() };
                self.answer_holds(task, &body).await
            }
            Remedy::Answer(body) => self.answer_holds(task, body).await,
        }
    }

    async fn answer_holds(
        &self,
        task: &TaskView,
        body: &AnswerBody,
    ) -> Result<Vec<Change>, CliError> {
        // A step's second hold mirrors one in a child task, and is answered there.
        let mut seen = BTreeSet::new();
        let own = task.holds.iter().filter(|it| it.step.is_none() || seen.insert(&it.step));
        let holds = Vec::from_iter(own.filter(|hold| self.is_selected(hold)));
        let mut changes = Vec::new();
        for hold in &holds {
            if let Some(offered) = hold.answers.iter().find(|it| it.answer == body.answer) {
                changes.push(self.answer(task, hold, body, &offered.effect).await?);
            }
        }
        let why = match holds.first() {
            _ if !changes.is_empty() => return Ok(changes),
            None => format!("it is {} and has no matching hold", task.state),
            Some(hold) if hold.reason == HoldReason::Task.as_str() => {
                "it waits for child tasks; select those with --waiting REASON".to_owned()
            }
            Some(hold) => format!("its hold `{}` does not accept `{}`", hold.reason, body.answer),
        };
        Err(CliError::new(why))
    }

    fn is_selected(&self, hold: &HoldView) -> bool {
        let is_step = self.step.is_none() || [&hold.step, &hold.call].contains(&self.step);
        is_step && self.filter.waiting.as_ref().is_none_or(|it| it == "any" || *it == hold.reason)
    }

    /// The preview includes whatever the answer decides about, such as the request to approve.
    async fn answer(
        &self,
        task: &TaskView,
        hold: &HoldView,
        body: &AnswerBody,
        effect: &str,
    ) -> Result<Change, CliError> {
        let mut body = AnswerBody { digest: hold.digest.clone(), ..body.clone() };
        let subject = hold
            .call
            .as_ref()
            .or(hold.step.as_ref())
            .map_or(String::new(), |it| format!(" at `{it}`"));
        let head =
            format!("{} in `{}`{subject}; {}: {effect}", hold.reason, task.kind, body.answer);
        let mut preview = vec![text::plain(&head)];
        if let (Some(step), Some(HoldReason::Approval | HoldReason::Input)) =
            (&hold.step, HoldReason::parse(&hold.reason))
        {
            let question = self.client.question(&task.id, step).await?;
            preview.extend(questions::lines(&question, &OutputStyle::for_stdout()));
            body.digest = Some(question.digest);
        } else if let Some(held) = &hold.effect {
            let facts = [
                ("key", Some(&held.key)),
                ("sent", held.earlier_request.as_ref()),
                ("now", held.request.as_ref()),
            ];
            preview.extend(
                facts
                    .into_iter()
                    .filter_map(|(name, value)| Some(format!("{name:<5}{}", text::plain(value?)))),
            );
            if matches!(Answer::parse(&body.answer), Some(Answer::Happened | Answer::NotHappened)) {
                body.effect.get_or_insert_with(|| held.name.clone());
            }
        }
        Ok(Change {
            task: task.id.clone(),
            preview,
            request: Request::Answer { step: hold.step.clone(), body },
        })
    }
}

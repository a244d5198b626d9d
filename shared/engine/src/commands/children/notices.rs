//! Applies the notices of child tasks to their parent in batches.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::results::{self, ResultStatus};
use standfast_domain::rules::lineage::{LineageCommand, describe_cancellation};
use standfast_domain::rules::{
    ChildrenCommand, EndedChild, TreeCommand, has_replaced_approved_output, is_guard,
};
use standfast_domain::state::index::{INBOX, notice_member, parse_notice_member};
use standfast_domain::state::record::{Key, Record, TaskOutcome};
use standfast_domain::time::Time;

use super::buffered;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::{Engine, EngineError};

/// The notices of one step's child tasks.
#[derive(Default)]
struct Notices {
    ended: Vec<EndedChild>,
    /// The data sources of those that have completed.
    sources: Vec<Record>,
}

impl Engine {
    /// Applies all notices in a parent's inbox.
    #[boxed]
    pub async fn take_notices(&self, parent: &TaskId) -> Result<(), EngineError> {
        let Some(mut driver) = self.core.drivers.start(parent, None) else { return Ok(()) };
        loop {
            while self.take_some_notices(parent).await? {}
            if driver.try_finish() {
                return Ok(());
            }
        }
    }

    /// Puts the notices of a task's open children back into its inbox. They may have been removed
    /// without being applied while the task's records were damaged.
    pub(crate) async fn return_notices(&self, parent: &TaskId) -> Result<(), EngineError> {
        for step in self.steps_with_children(parent).await? {
            let mut from = 0;
            loop {
                let places = self.open_children(parent, &step, from, BATCH_MAX).await?;
                let Some(last) = places.last() else { break };
                from = last.index + 1;
                let children = places.iter().map(|position| (position.task(parent), Key::Notice));
                let wants: Vec<(TaskId, Key)> = children.collect();
                let pending = wants.iter().zip(self.read_each(&wants).await?);
                let pending = pending.filter_map(|((child, _), notice)| notice.map(|_| child));
                let entries =
                    pending.map(|child| IndexChange::add((INBOX, notice_member(parent, child))));
                self.change_indexes(Scope::Task(parent.clone()), entries.collect()).await?;
            }
        }
        Ok(())
    }

    /// Marks the child tasks whose approvals no longer cover their output.
    async fn mark_steered(
        &self,
        parent: &TaskId,
        ended: &mut [EndedChild],
    ) -> Result<(), EngineError> {
        let tasks = Vec::from_iter(ended.iter().map(|child| child.position.task(parent)));
        let checks = tasks
            .into_iter()
            .map(|task| async move { self.query(&task, has_replaced_approved_output).await });
        let results = buffered(checks, BATCH_MAX).await;
        for (child, result) in ended.iter_mut().zip(results) {
            child.is_steered = match result {
                Err(EngineError::Refused(_)) => true, // its records are gone
                result => result?,
            };
        }
        Ok(())
    }

    /// Adds the exception that failed the child task of a call, so that its function can read it.
    async fn add_error(
        &self,
        parent: &TaskId,
        step: &StepId,
        ended: &mut [EndedChild],
    ) -> Result<(), EngineError> {
        let [child @ EndedChild { outcome: TaskOutcome::Failed, .. }] = ended else {
            return Ok(());
        };
        if self.query(parent, |view| Ok(view.definition(step)?.call.is_some())).await? {
            child.error = match self.query(&child.position.task(parent), results::status).await {
                Ok(ResultStatus::Failed(error)) => error.details.normalized(),
                Ok(_) | Err(EngineError::Refused(_)) => None,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Says how a child task that a person has cancelled can run again. The step's failure names
    /// only the first one.
    async fn add_advice(
        &self,
        parent: &TaskId,
        ended: &mut [EndedChild],
    ) -> Result<(), EngineError> {
        let cancelled = ended.iter_mut().filter(|it| it.outcome == TaskOutcome::Cancelled);
        let Some(child) = cancelled.min_by_key(|it| it.position.index) else { return Ok(()) };
        match self.query(&child.position.task(parent), describe_cancellation).await {
            Ok(Some(message)) => child.message = Some(message),
            Ok(None) | Err(EngineError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records the data sources of completed child tasks in the step that uses their results.
    async fn pass_on_sources(
        &self,
        parent: &TaskId,
        step: &StepId,
        records: Vec<Record>,
    ) -> Result<(), EngineError> {
        let mut oldest: BTreeMap<String, (String, Time)> = BTreeMap::new();
        for record in records {
            let Record::Sources(sources) = record else { continue };
            for (name, version, since) in sources.unaccepted() {
                if oldest.get(name).is_none_or(|(_, known)| since < *known) {
                    oldest.insert(name.clone(), (version.clone(), since));
                }
            }
        }
        if !oldest.is_empty() {
            let read = LineageCommand::ReadSources(step.clone(), oldest);
            self.command_tree(parent, TreeCommand::Lineage(read)).await?;
        }
        Ok(())
    }

    /// Reads the notices of a page of the inbox, by step.
    async fn read_notices(
        &self,
        page: &[String],
    ) -> Result<BTreeMap<StepId, Notices>, EngineError> {
        let children = page.iter().filter_map(|member| parse_notice_member(member));
        let keys = [Key::Notice, Key::Sources];
        let wants = children.flat_map(|(_, child)| keys.clone().map(|key| (child.clone(), key)));
        let mut records = self.read_each(&Vec::from_iter(wants)).await?.into_iter();
        let mut by_step: BTreeMap<StepId, Notices> = BTreeMap::new();
        while let [Some(notice), Some(sources)] = [(); 2].map(|()| records.next()) {
            let Some(Record::Notice(notice)) = notice else { continue };
            let all = by_step.entry(notice.position.step.clone()).or_default();
            all.sources.extend(sources.filter(|_| notice.outcome == TaskOutcome::Completed));
            all.ended.push(EndedChild {
                position: notice.position,
                outcome: notice.outcome,
                message: notice.message,
                error: None,
                cost_usd_micros: notice.cost_usd_micros,
                meters: notice.meters,
                is_steered: false,
            });
        }
        Ok(by_step)
    }

    /// Applies one page of notices. Returns true if there may be more.
    async fn take_some_notices(&self, parent: &TaskId) -> Result<bool, EngineError> {
        let page = self.read_page(&IndexRange::of_task(parent, INBOX)).await?;
        if page.is_empty() {
            return Ok(false);
        }
        let by_step = self.read_notices(&page).await?;
        let mut keys = Vec::from_iter(by_step.keys().cloned().map(Key::Definition));

        keys.push(Key::Header);
        let view = &self.view(parent, &keys).await?;
        let steps = by_step.into_iter().map(|(step, notices)| async move {
            let Notices { mut ended, sources } = notices;
            // The command rejects a step that has no definition.
            if view.definition(&step).is_ok_and(|it| is_guard(&it.plan)) {
                self.mark_steered(parent, &mut ended).await?;
            }
            self.add_error(parent, &step, &mut ended).await?;
            self.add_advice(parent, &mut ended).await?;
            self.pass_on_sources(parent, &step, sources).await?;

            self.command_children(parent, &step, ChildrenCommand::End(ended)).await
        });
        for taken in buffered(steps, BATCH_MAX).await {
            match taken {
                Ok(_)
                | Err(EngineError::Refused(
                    CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_),
                )) => {}
                Err(error) => return Err(error),
            }
        }
        let more = page.len() == BATCH_MAX;
        let gone = page.into_iter().map(|member| IndexChange::remove((INBOX, member)));
        self.change_indexes(Scope::Task(parent.clone()), gone.collect()).await?;
        Ok(more)
    }
}

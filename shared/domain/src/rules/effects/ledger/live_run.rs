//! Decides whether a step's result is part of the live run, as another step sees it.
//!
//! Each step has a path to the root of its job: its task, the call that started that task, and so
//! on. A link of that path is *cut* if its result does not reach the code above it. Two steps
//! belong to the same run if no link is cut between them and their common ancestor.

use std::collections::BTreeMap;

use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::ledger::{Entry, Holder, Job, Role};
use crate::state::record::{
    CHILDREN_CHUNK, ChildPosition, Definition, Key, Phase, Record, RewoundChildren, StepState,
    StepStatus, TaskOutcome,
};
use crate::state::view::View;
use crate::time::Time;

/// A link of a path, and the node that it leads to.
#[derive(Clone, Copy)]
enum Link<'v> {
    /// From a run of a step to its task.
    Step { task: &'v TaskId, step: &'v StepId, round: u32 },
    /// From a task to its chain or conversation. Any other task is a series of one.
    Task { task: &'v TaskId, series: &'v TaskId },
    /// From a series to the task that started it.
    Child { parent: &'v TaskId, position: &'v ChildPosition },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node<'v> {
    Task(&'v TaskId),
    Series(&'v TaskId),
}

impl<'v> Link<'v> {
    fn node(self) -> Node<'v> {
        match self {
            Self::Step { task, .. } | Self::Child { parent: task, .. } => Node::Task(task),
            Self::Task { series, .. } => Node::Series(series),
        }
    }

    fn step(self) -> Option<&'v StepId> {
        match self {
            Self::Step { step, .. } => Some(step),
            Self::Child { position, .. } => Some(&position.step),
            Self::Task { .. } => None,
        }
    }

    /// Returns the next link, unless this one leads to the root or to a deleted task.
    fn above(self, view: &'v View) -> Result<Option<Self>, DecideError> {
        Ok(match self.node() {
            Node::Task(task) => {
                view.require([Key::Header, Key::Meta].map(|key| view.key_of(task, key)))?;
                let series = view.header_of(task)?.map(|it| it.series().unwrap_or(task));
                series.map(|series| Self::Task { task, series })
            }
            Node::Series(first) => {
                let link = view.meta_of(first)?.and_then(|meta| meta.parent.as_ref());
                link.map(|link| Self::Child { parent: link.parent(), position: &link.position })
            }
        })
    }

    fn is_cut(self, view: &View) -> Result<bool, DecideError> {
        match self {
            Self::Step { task, step, round } => {
                let state = view.state_of(task, step)?;
                Ok(state.is_none_or(|state| state.round != round || is_discarded(state))
                    || view.is_redone(task, step, round)?)
            }
            Self::Task { task, .. } => Ok(has_not_returned(view, task)?
                || view.header_of(task)?.is_some_and(|it| it.lineage().superseded.is_some())),
            Self::Child { parent, position } => is_replaced(view, parent, position),
        }
    }
}

/// Returns true if the code has no result of a step, or has used it for another call.
fn is_discarded(state: &StepState) -> bool {
    matches!(state.status, StepStatus::Failed { .. } | StepStatus::Skipped { .. })
        || state.is_abandoned()
        || state.is_kept
}

fn has_not_returned(view: &View, task: &TaskId) -> Result<bool, DecideError> {
    Ok(view.header_of(task)?.is_some_and(|header| {
        matches!(header.phase, Phase::Ended { ending, .. } if ending != TaskOutcome::Completed)
            || header.turn().is_some_and(|turn| turn.is_unsaved)
    }))
}

/// Returns true if a step has discarded or replaced a task that it had started.
fn is_replaced(view: &View, parent: &TaskId, child: &ChildPosition) -> Result<bool, DecideError> {
    Ok(is_rewound(view, parent, child)?
        || view.state_of(parent, &child.step)?.is_some_and(is_discarded))
}

/// Returns true if the step that started a task has been withdrawn, or has run again.
fn is_rewound(view: &View, parent: &TaskId, child: &ChildPosition) -> Result<bool, DecideError> {
    let chunk =
        view.key_of(parent, Key::Children(child.step.clone(), child.index / CHILDREN_CHUNK));
    let state = view.key_of(parent, Key::Step(child.step.clone()));
    view.require([state, chunk.clone()])?;
    let Some(state) = view.state_of(parent, &child.step)? else { return Ok(false) };
    let start = match view.get(&chunk)? {
        Some(Record::Children(outcomes)) => outcomes.start(child.index % CHILDREN_CHUNK),
        _ => 1,
    };
    let is_current = state.children.as_ref().is_some_and(|children| {
        children.rewound != Some(RewoundChildren::Again) && child.index < children.total
    });
    Ok(state.is_withdrawn()
        || !is_current
        || start != child.start
        || view.is_redone(parent, &child.step, state.round)?)
}

/// Returns true for a step of a task that a rewind has left running, or of one below that. The
/// rewinds of tasks above `top` do not count.
pub(super) fn is_in_rewound_task(
    view: &View,
    holder: &Holder,
    top: &TaskId,
) -> Result<bool, DecideError> {
    let (task, step) = (&holder.task, &holder.step);
    let mut path = Path::new(Link::Step { task, step, round: holder.round });
    while path.top().node() != Node::Task(top) && path.extend(view)? {}
    let links = path.links.iter().map(|link| match link {
        Link::Child { parent, position } => is_rewound(view, parent, position),
        Link::Step { .. } | Link::Task { .. } => Ok(false),
    });
    Ok(all_of(links)?.contains(&true))
}

/// A path that is read only as far as needed.
struct Path<'v> {
    links: Vec<Link<'v>>,
    /// The index of the link that leads to each node.
    nodes: BTreeMap<Node<'v>, usize>,
    is_complete: bool,
}

impl<'v> Path<'v> {
    fn new(first: Link<'v>) -> Self {
        Self { links: vec![first], nodes: [(first.node(), 0)].into(), is_complete: false }
    }

    fn top(&self) -> Link<'v> {
        self.links[self.links.len() - 1]
    }

    /// Adds the next link. Returns false if there is none.
    fn extend(&mut self, view: &'v View) -> Result<bool, DecideError> {
        if !self.is_complete {
            match self.top().above(view)?.filter(|link| !self.nodes.contains_key(&link.node())) {
                Some(link) => {
                    self.nodes.insert(link.node(), self.links.len());
                    self.links.push(link);
                }
                None => self.is_complete = true,
            }
        }
        Ok(!self.is_complete)
    }

    fn complete(&mut self, view: &'v View) -> Result<&[Link<'v>], DecideError> {
        while self.extend(view)? {}
        Ok(&self.links)
    }

    /// Returns the indexes of the links with which two paths reach their common ancestor.
    fn meet(
        &mut self,
        other: &mut Self,
        view: &'v View,
    ) -> Result<Option<(usize, usize)>, DecideError> {
        loop {
            if let Some(own) = self.nodes.get(&other.top().node()) {
                return Ok(Some((*own, other.links.len() - 1)));
            }
            if let Some(theirs) = other.nodes.get(&self.top().node()) {
                return Ok(Some((self.links.len() - 1, *theirs)));
            }
            let has_grown = other.extend(view)?;
            if !self.nodes.contains_key(&other.top().node()) && !self.extend(view)? && !has_grown {
                return Ok(None);
            }
        }
    }
}

fn is_any_cut(view: &View, links: &[Link<'_>]) -> Result<bool, DecideError> {
    Ok(all_of(links.iter().map(|link| link.is_cut(view)))?.contains(&true))
}

/// Collects results, and asks for the missing records of all of them at once.
pub(super) fn all_of<T>(
    results: impl Iterator<Item = Result<T, DecideError>>,
) -> Result<Vec<T>, DecideError> {
    let mut found = Vec::new();
    let mut missing = Vec::new();
    for result in results {
        match result {
            Ok(value) => found.push(value),
            Err(DecideError::MissingRecords(keys)) => missing.extend(keys),
            Err(rejected) => return Err(rejected),
        }
    }
    missing.sort();
    missing.dedup();
    if missing.is_empty() { Ok(found) } else { Err(DecideError::MissingRecords(missing)) }
}

/// The run of a step that is about to send an effect.
pub(super) struct LiveRun<'v> {
    view: &'v View,
    pub job: Job,
    step: &'v StepId,
    overtakes: &'v [StepId],
    /// When the step became ready.
    since: Option<Time>,
    path: Path<'v>,
}

impl<'v> LiveRun<'v> {
    pub fn of(
        view: &'v View,
        step: &'v Definition,
        state: &StepState,
    ) -> Result<Self, DecideError> {
        let first = Link::Step { task: view.task(), step: &step.plan.id, round: state.round };
        Ok(Self {
            view,
            job: view.job()?,
            step: &step.plan.id,
            overtakes: step.call.as_ref().map_or(&[], |call| &call.overtakes),
            since: state.first_ready_at,
            path: Path::new(first),
        })
    }

    /// Returns a step of this run, other than this one, that accounts for an entry. If the new
    /// request `is_same` as the entry's, a decision about another one does not count.
    pub fn holder_of(
        &mut self,
        entry: &'v Entry,
        is_same: bool,
    ) -> Result<Option<&'v Holder>, DecideError> {
        self.find_holder(entry, |holder| !(is_same && holder.role == Role::Replaced))
    }

    /// Returns a step of this run, other than this one, whose result is an entry's receipt.
    pub fn taker_of(&mut self, entry: &'v Entry) -> Result<Option<&'v Holder>, DecideError> {
        self.find_holder(entry, |holder| !holder.is_decision() && holder.role != Role::Sent)
    }

    fn find_holder(
        &mut self,
        entry: &'v Entry,
        counts: impl Fn(&Holder) -> bool,
    ) -> Result<Option<&'v Holder>, DecideError> {
        for holder in entry.holders.iter().rev() {
            if !holder.is(self.view.task(), self.step) && counts(holder) && self.includes(holder)? {
                return Ok(Some(holder));
            }
        }
        Ok(None)
    }

    fn includes(&mut self, holder: &'v Holder) -> Result<bool, DecideError> {
        let (task, step) = (&holder.task, &holder.step);
        let mut path = Path::new(Link::Step { task, step, round: holder.round });
        Ok(self.reaches(&mut path, holder)? || self.has_kept(&mut path, holder)?)
    }

    /// Returns true if no link is cut between this step and another path.
    fn reaches(&mut self, other: &mut Path<'v>, holder: &Holder) -> Result<bool, DecideError> {
        let view = self.view;
        let Some((own, theirs)) = self.path.meet(other, view)? else {
            // Within one copy of the job, only a deleted task keeps two paths apart.
            return Ok(holder.fork == self.job.fork && !is_any_cut(view, &other.links)?);
        };
        let has_lost =
            |losers: &[StepId], link: Link<'_>| link.step().is_some_and(|it| losers.contains(it));
        if is_any_cut(view, &other.links[..=theirs])?
            || (own == 0 && has_lost(self.overtakes, other.links[theirs]))
        {
            return Ok(false);
        }
        let is_left_behind = is_any_cut(view, &self.path.links[..=own])?
            || (theirs == 0 && has_lost(&holder.overtakes, self.path.links[own]));
        // Only the journal orders two calls: an answer to a hold makes a step ready again, and an
        // adopted task has run before the calls that now precede it.
        if is_left_behind && self.precedes(self.path.links[own], other.links[theirs])? {
            return Ok(false);
        }
        // Work that preceded a branch is part of its run, whatever happens to the branch later.
        Ok(!is_left_behind || Some(holder.at) < self.branch_start(own)?)
    }

    /// Returns true if two links are calls of one task, whose code has made them in this order.
    fn precedes(&self, first: Link<'_>, second: Link<'_>) -> Result<bool, DecideError> {
        let (Node::Task(task), Some(first), Some(second)) =
            (first.node(), first.step(), second.step())
        else {
            return Ok(false);
        };
        let call = |step| {
            Ok::<_, DecideError>(
                self.view.definition_of(task, step)?.and_then(|it| it.call.as_ref()),
            )
        };
        Ok(call(first)?
            .zip(call(second)?)
            .is_some_and(|(own, other)| own.seen < other.seen || other.overtakes.contains(first)))
    }

    /// Returns when the part of this path below a link began.
    fn branch_start(&self, link: usize) -> Result<Option<Time>, DecideError> {
        let task = self.path.links[..=link].iter().rev().find_map(|link| match link {
            Link::Task { task, .. } => Some(*task),
            Link::Step { .. } | Link::Child { .. } => None,
        });
        match task {
            Some(task) => Ok(self.view.header_of(task)?.map(|header| header.created_at)),
            None => Ok(self.since),
        }
    }

    /// Returns true if a fork or resumed task of this run has kept the result of another path.
    fn has_kept(&mut self, other: &mut Path<'v>, holder: &'v Holder) -> Result<bool, DecideError> {
        let view = self.view;
        let fork = self.job.fork.as_ref().map(|fork| view.header_of(fork)).transpose()?.flatten();
        let generations = fork.map(|fork| &fork.lineage().kept_generations);
        let own = self.path.complete(view)?.iter().map(|link| link.node());
        let mut heirs = Vec::from_iter(own.map(|(Node::Task(task) | Node::Series(task))| task));
        // The first generation of a kept chain can itself be a fork that has kept results.
        heirs.extend(generations.into_iter().flat_map(BTreeMap::keys));
        // The source may have rewound this work since, which does not affect what was kept.
        for link in other.complete(view)?.to_vec() {
            match link {
                Link::Step { .. } if link.is_cut(view)? => break,
                Link::Step { .. } => {}
                Link::Task { task, .. } if has_not_returned(view, task)? => break,
                Link::Task { task, series } => {
                    if let Some(next) = generations.and_then(|it| it.get(series))
                        && let Some(chain) =
                            view.header_of(task)?.and_then(|it| it.lineage().chain.as_ref())
                    {
                        return Ok(chain.generation < *next && !link.is_cut(view)?);
                    }
                }
                Link::Child { parent, position } => {
                    let kept =
                        all_of(heirs.iter().map(|heir| keeps(view, heir, parent, position)))?;
                    if let Some((task, _)) = heirs.iter().zip(kept).find(|(_, kept)| *kept) {
                        let mut path =
                            Path::new(Link::Step { task, step: &position.step, round: 1 });
                        let is_earlier = generations.is_some_and(|it| it.contains_key(*task));
                        return match is_earlier {
                            true => self.has_kept(&mut path, holder),
                            false => self.reaches(&mut path, holder),
                        };
                    }
                    if link.is_cut(view)? {
                        break;
                    }
                }
            }
        }
        Ok(false)
    }

    /// Returns true if this step sees the same run as another task of its fork, or of the original.
    pub fn is_shared_with(&mut self, task: &'v TaskId) -> Result<bool, DecideError> {
        let view = self.view;
        // Only the links above this first one are compared.
        let mut other = Path::new(Link::Step { task, step: self.step, round: 0 });
        let meeting = self.path.meet(&mut other, view)?;
        let (own, theirs) = meeting.unwrap_or((self.path.links.len() - 1, other.links.len() - 1));
        Ok(self.overtakes.is_empty()
            && !is_any_cut(view, &self.path.links[..=own])?
            && !is_any_cut(view, &other.links[1..=theirs])?)
    }

    /// Returns true if this is a step, or runs in a task that the step has started.
    pub fn is_within(&mut self, task: &TaskId, step: &StepId) -> Result<bool, DecideError> {
        let mut links = self.path.complete(self.view)?.iter();
        Ok(links.any(|link| link.node() == Node::Task(task) && link.step() == Some(step)))
    }
}

/// Returns true if a task has inherited the result of a child task of `source`.
fn keeps<'v>(
    view: &'v View,
    mut heir: &'v TaskId,
    source: &TaskId,
    child: &ChildPosition,
) -> Result<bool, DecideError> {
    while heir != source {
        let key = view.key_of(heir, Key::Inherited(child.step.clone()));
        let Some(Record::Inherited(inherited)) = view.get(&key)? else { break };
        let Some(result) = inherited.result.as_ref().filter(|_| inherited.task != *heir) else {
            break;
        };
        if inherited.task == *source {
            return Ok(result.is_result_of(child));
        }
        heir = &inherited.task;
    }
    Ok(false)
}

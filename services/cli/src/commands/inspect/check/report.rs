//! The result of a check, with the incompatible tasks grouped by call.

use std::collections::BTreeMap;

use serde::Serialize;
use standfast_protocol::builds::OpenFunction;

use crate::show::quantities;
use crate::text;

/// The tasks that are listed for each group, and the differences.
const EXAMPLES_MAX: usize = 3;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of functions that the code can replay.
    pub compatible: u64,
    pub incompatible: Vec<Incompatible>,
    /// By name, the number of functions that belong to other applications or queues.
    pub skipped: BTreeMap<String, u64>,
    /// By build, the number of functions that are pinned to it.
    pinned: BTreeMap<String, u64>,
    /// By function and step, the number of calls that keep a result for other arguments.
    kept: BTreeMap<String, BTreeMap<String, u64>>,
    /// The compatible functions of child tasks, by their parent.
    #[serde(skip)]
    children: BTreeMap<String, Vec<OpenFunction>>,
}

/// A function that the code cannot replay. Ordered by group.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Incompatible {
    function: String,
    /// `None` if the problem is with the function itself.
    call: Option<String>,
    problem: String,
    task: String,
    step: String,
    /// The build that it is on.
    build: String,
}

impl Report {
    pub fn add(&mut self, open: OpenFunction, call: Option<String>, problem: String) {
        let OpenFunction { function, task, step, build, .. } = open;
        self.incompatible.push(Incompatible { function, call, problem, task, step, build });
    }

    pub fn add_compatible<'a>(
        &mut self,
        open: &OpenFunction,
        changed: impl Iterator<Item = &'a String>,
    ) {
        self.compatible += 1;
        if let Some(parent) = &open.parent {
            self.children.entry(parent.clone()).or_default().push(open.clone());
        }
        for call in changed {
            let step = call.rsplit_once('-').map_or(call.as_str(), |(step, _)| step);
            let steps = self.kept.entry(open.function.clone()).or_default();
            *steps.entry(step.to_owned()).or_default() += 1;
        }
    }

    pub fn add_pinned(&mut self, open: &OpenFunction) {
        *self.pinned.entry(open.build.clone()).or_default() += 1;
    }

    pub fn add_undefined(&mut self, open: OpenFunction) {
        let problem = format!(
            "is not defined; if another application runs it, add --ignore {}",
            open.function
        );
        self.add(open, None, problem);
    }

    pub fn add_skipped(&mut self, open: &OpenFunction) {
        *self.skipped.entry(open.function.clone()).or_default() += 1;
    }

    /// Adds the child tasks that stay behind with their parents, and sorts the groups.
    pub fn complete(mut self) -> Self {
        let mut parents = Vec::from_iter(self.incompatible.iter().map(|it| it.task.clone()));
        while let Some(parent) = parents.pop() {
            for child in self.children.remove(&parent).unwrap_or_default() {
                self.compatible -= 1;
                parents.push(child.task.clone());
                self.add(child, None, "stays with its parent, which cannot move".to_owned());
            }
        }
        self.incompatible.sort();
        self
    }

    pub fn lines(&self) -> Vec<String> {
        let groups =
            self.incompatible.chunk_by(|a, b| (&a.function, &a.call) == (&b.function, &b.call));
        let mut lines = Vec::from_iter(groups.flat_map(group_lines));
        for (function, steps) in &self.kept {
            lines.extend(steps.iter().map(|(step, count)| {
                let calls = quantities::count(*count, "call");
                format!("`{function}` has changed the arguments of `{step}`; old results: {calls}")
            }));
        }
        lines.extend((!self.kept.is_empty()).then(String::new));
        lines.extend(self.pinned.iter().map(|(build, count)| {
            format!("pinned to build {build}: {}", quantities::count(*count, "task"))
        }));
        let failed = self.incompatible.len() as u64;
        let all = quantities::count(self.compatible + failed, "open task");
        lines.push(match failed {
            0 if self.compatible == 0 => "no open task was replayed".to_owned(),
            0 => format!("{all} checked: this code can replay all of them"),
            _ => format!("{all} checked: {failed} cannot move to this code"),
        });
        if !self.skipped.is_empty() {
            let names = self.skipped.iter().map(|(name, count)| format!("{name} ({count})"));
            lines.push(format!(
                "skipped, on other queues or applications: {}",
                Vec::from_iter(names).join(", ")
            ));
        }
        if failed > 0 {
            lines.push(
                "keep their build running until they finish, or put the change behind `patched`, \
                 with the old calls unchanged in its other branch"
                    .to_owned(),
            );
        }
        lines.iter().map(|line| text::plain(line)).collect()
    }
}

fn group_lines(group: &[Incompatible]) -> Vec<String> {
    let Incompatible { function, call, .. } = &group[0];
    let subject = call.as_ref().map_or("the function".to_owned(), |call| format!("call `{call}`"));
    let mut lines =
        vec![format!("{} of `{function}`", quantities::count(group.len() as u64, "task"))];
    let mut shown = 0;
    for same in group.chunk_by(|a, b| a.problem == b.problem).take(EXAMPLES_MAX) {
        lines.push(format!("  {subject} {}", same[0].problem));
        let examples = &same[..same.len().min(EXAMPLES_MAX)];
        lines.extend(examples.iter().map(|it| format!("    {}  on build {}", it.task, it.build)));
        shown += examples.len();
    }
    lines.extend(
        (shown < group.len())
            .then(|| format!("  {} more with this call; --json lists them", group.len() - shown)),
    );
    lines.push(String::new());
    lines
}

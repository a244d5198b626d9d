//! What the store has at present. It stands for the broker and for a list of tasks, so the worker
//! and the operators use it to find their work. The oracle does not.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use standfast_domain::commit::{Commit, Scope};
use standfast_stores::memory::MemoryStore;

use crate::guarantees::journal::{items, parse, text};

#[derive(Default)]
pub struct Board {
    pub tasks: BTreeMap<String, Task>,
}

#[derive(Default)]
pub struct Task {
    pub job: usize,
    pub parent: Option<String>,
    pub state: String,
    pub steps: BTreeMap<String, Value>,
    pub claimed: BTreeSet<String>,
}

impl Task {
    pub fn is_open(&self) -> bool {
        !["completed", "failed", "cancelled"].contains(&self.state.as_str())
    }

    pub fn steps_in(&self, states: &[&str]) -> impl Iterator<Item = (&String, &Value)> {
        self.steps.iter().filter(|(_, record)| states.contains(&text(&record["status"])))
    }
}

impl Board {
    pub fn of(store: &MemoryStore) -> Self {
        let mut board = Self::default();
        let scopes = Vec::from_iter(store.contents().records.keys().cloned());
        for scope in scopes {
            for (field, record) in store.records_now(&scope) {
                board.write(&scope, &field, Some(&record.bytes));
            }
        }
        board
    }

    pub fn apply(&mut self, commit: &Commit) {
        for (field, bytes) in &commit.writes {
            self.write(&commit.scope, field, bytes.as_deref());
        }
    }

    fn write(&mut self, scope: &Scope, field: &str, bytes: Option<&[u8]>) {
        let (kind, step) = field.split_once('/').unwrap_or((field, ""));
        let Scope::Task(id) = scope else { return };
        if !["meta", "header", "step", "claim"].contains(&kind) {
            return;
        }
        let task = self.tasks.entry(id.to_string()).or_default();
        match (kind, bytes) {
            ("claim", Some(_)) => drop(task.claimed.insert(step.to_owned())),
            ("claim", None) => drop(task.claimed.remove(step)),
            ("step", Some(bytes)) => drop(task.steps.insert(step.to_owned(), parse(bytes))),
            ("step", None) => drop(task.steps.remove(step)),
            ("header", Some(bytes)) => text(&parse(bytes)["state"]).clone_into(&mut task.state),
            ("meta", Some(bytes)) => {
                let meta = parse(bytes);
                task.job = text(&meta["kind"]).trim_start_matches("job-").parse().unwrap();
                task.parent = items(&meta["parent"]["ancestors"]).last().map(|it| text(it).into());
            }
            _ => {}
        }
    }

    pub fn open(&self) -> impl Iterator<Item = (&String, &Task)> {
        self.tasks.iter().filter(|(_, task)| task.is_open())
    }
}

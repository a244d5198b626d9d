//! Which schedulers live, and so which partitions are whose: partition `p` belongs to the
//! living scheduler at place `p mod n` of the sorted list. While the list changes, two may look
//! after one partition, or none for some seconds; both are harmless.

use std::sync::Mutex;
use std::time::Duration;

use standfast_domain::commit::Scope;
use standfast_domain::ids::{Partition, WorkerId};
use standfast_domain::time::Span;
use standfast_engine::installation::schedulers::{change, entries, entry, parse};
use standfast_engine::{Engine, EngineError};

/// How long a scheduler counts as living after it last said so: so much later, at most, timers
/// fire whose scheduler was killed. Several times the interval, so that a slow store moves no
/// partitions to and fro.
const MEMBERSHIP_LENGTH: Span = Span::from_secs(5);

/// The list of living schedulers.
pub(crate) struct SchedulerMembers {
    id: WorkerId,
    state: Mutex<MembershipState>,
}

#[derive(Default)]
struct MembershipState {
    alive: Vec<String>,
    own: Option<String>,
}

impl SchedulerMembers {
    /// How often a scheduler says that it lives and reads who else does: so much later, at most,
    /// timers fire whose scheduler was told to end.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    pub fn new(id: WorkerId) -> Self {
        Self { id, state: Mutex::default() }
    }

    /// True if the partition is this scheduler's.
    pub fn owns(&self, partition: Partition) -> bool {
        let state = self.state.lock().expect("no panic while held");
        let place = state.alive.iter().position(|name| name == self.id.as_str());
        match place {
            Some(place) => usize::from(partition.number()) % state.alive.len() == place,
            None => true, // not listed yet: better twice than never
        }
    }

    /// Says that this scheduler lives, and reads who else does.
    pub async fn refresh(&self, engine: &Engine) -> Result<(), EngineError> {
        let now = engine.now().await?;
        let own = entry(self.id.as_str(), now.after(MEMBERSHIP_LENGTH));
        let before = self.state.lock().expect("no panic while held").own.replace(own.clone());
        let mut changes = vec![change(own, true)];
        changes.extend(before.map(|before| change(before, false)));
        let mut alive = vec![self.id.to_string()];
        for entry in entries(engine).await? {
            match parse(&entry) {
                Some((name, until)) if until > now => alive.push(name.to_owned()),
                Some(_) | None => changes.push(change(entry, false)),
            }
        }
        engine.change_indexes(Scope::Installation, changes).await?;
        alive.sort();
        alive.dedup();
        self.state.lock().expect("no panic while held").alive = alive;
        Ok(())
    }

    /// Says that this scheduler ends, so that others take over at once.
    pub async fn withdraw(&self, engine: &Engine) {
        let own = self.state.lock().expect("no panic while held").own.take();
        let Some(own) = own else { return };
        let gone = vec![change(own, false)];
        if let Err(error) = engine.change_indexes(Scope::Installation, gone).await {
            tracing::debug!(%error, "failed to unregister the scheduler; its entry will expire");
        }
    }
}

/// Forgets all schedulers, at the start of the embedded mode, whose exclusive lock proves that
/// none lives: until its entry expired, a dead one would keep half of the partitions.
pub async fn forget_schedulers(engine: &Engine) -> Result<(), EngineError> {
    loop {
        let entries = entries(engine).await?;
        if entries.is_empty() {
            return Ok(());
        }
        let gone = entries.into_iter().map(|entry| change(entry, false)).collect();
        engine.change_indexes(Scope::Installation, gone).await?;
    }
}

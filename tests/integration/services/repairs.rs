//! Detecting damaged records and rebuilding them from the event log, on both stores.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::amounts::Amounts;
use standfast_domain::commit::{IndexChange, IndexScope, Scope};
use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
use standfast_domain::rules::Command;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::record::{Key, Record, StepStatus, StopMode, TaskState};
use standfast_domain::time::Span;
use standfast_engine::commands::repair::{RepairRequest, TaskRepair, repair};
use standfast_engine::dispatch::claims::{OutcomeReport, StepClaimRequest};
use standfast_engine::ports::{IndexRange, Store};
use standfast_engine::queries::verify::{TaskFault, verify};
use standfast_stores::redb::RedbStore;
use standfast_stores::redis::{RedisOptions, RedisStore};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::wait;

/// What becomes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Removed,
    /// One bit of its last letter is another one, so that it cannot be read.
    LastByte,
    /// The same of a digit or letter within.
    ByteWithin,
}

const DAMAGES: [Damage; 3] = [Damage::Removed, Damage::LastByte, Damage::ByteWithin];

/// Indexes in which a task of these tests may stand.
const INDEXES: [&str; 8] = [
    "tasks",
    "timers",
    "work",
    "claims",
    "children",
    "ready:default",
    "state:running",
    "state:completed",
];

/// An installation whose records a test damages behind its back.
struct DamagedInstallation {
    world: TestInstallation,
    redis: Option<PrivateRedis>,
    _directory: tempfile::TempDir,
}

impl DamagedInstallation {
    async fn embedded() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Arc::new(RedbStore::open(directory.path()).unwrap());
        Self::open(store, None, directory).await
    }

    async fn over_redis() -> Self {
        let synced = ["--appendonly", "yes", "--appendfsync", "always"];
        let redis = PrivateRedis::start(&synced).await;
        let store = RedisStore::connect(&RedisOptions::new(redis.url())).await.unwrap();
        Self::open(Arc::new(store), Some(redis), tempfile::tempdir().unwrap()).await
    }

    async fn open(
        store: Arc<dyn Store>,
        redis: Option<PrivateRedis>,
        directory: tempfile::TempDir,
    ) -> Self {
        let broker = Arc::new(InProcessBroker::new());
        let mut world = TestInstallation::open_with(store, broker, directory.path()).await;
        world.claim_length = Span::from_secs(1);
        Self { world, redis, _directory: directory }
    }

    fn start(&mut self) {
        self.world.start_worker(&["default"], 4);
        self.world.start_scheduler();
    }

    async fn bytes(&self, task: &TaskId, field: &str) -> Option<Vec<u8>> {
        let scope = Scope::Task(task.clone());
        let [found] = self.world.engine.load_stored(scope, [field.to_owned()]).await.unwrap();
        found.map(|found| found.bytes)
    }

    async fn damage(&self, task: &TaskId, field: &str, damage: Damage) {
        let mut bytes = self.bytes(task, field).await.expect(field);
        let commit = self.world.engine.new_commit(Scope::Task(task.clone()));
        let commit = match damage {
            Damage::Removed => commit.remove(field),
            Damage::LastByte => {
                *bytes.last_mut().unwrap() ^= 1;
                commit.put(field, bytes)
            }
            Damage::ByteWithin => {
                let middle = bytes.len() / 2;
                let place = (middle..bytes.len()).find(|at| bytes[*at].is_ascii_alphanumeric());
                bytes[place.expect("a digit or letter")] ^= 1;
                commit.put(field, bytes)
            }
        };
        assert!(self.world.engine.commit_raw(commit).await.unwrap());
    }

    async fn faults(&self, task: &TaskId) -> Vec<TaskFault> {
        verify(&self.world.engine, task).await.unwrap().faults
    }

    /// Checks that a record alone is named, as one that can be restored.
    async fn assert_named(&self, task: &TaskId, field: &str) {
        let faults = self.faults(task).await;
        let named: Vec<_> = faults.iter().map(|fault| fault.record.as_deref()).collect();
        assert_eq!(named, [Some(field)], "{faults:?}");
        assert!(faults[0].is_repairable, "{faults:?}");
    }

    async fn repair(&self, task: &TaskId) -> TaskRepair {
        let (task, by) = (task.clone(), Principal::local());
        let request = RepairRequest { task, by, claim_length: self.world.claim_length };
        repair(&self.world.engine, &self.world.blobs, &request).await.unwrap()
    }

    /// Repairs a task and checks that this one record was restored.
    async fn assert_restored(&self, task: &TaskId, field: &str) {
        let done = self.repair(task).await;
        assert_eq!(
            (&done.restored[..], &done.verification.faults[..]),
            (&[field.to_owned()][..], &[][..])
        );
    }

    /// Gives all entries of the task's partition in the indexes that matter here.
    async fn entries(&self, task: &TaskId) -> BTreeSet<(String, String)> {
        let range = |index: &&str| IndexRange {
            index_scope: IndexScope::Partition(task.partition()),
            index: (*index).to_owned(),
            after: String::new(),
            before: None,
            limit: 100,
            reverse: false,
        };
        let ranges: Vec<IndexRange> = INDEXES.iter().map(range).collect();
        let pages = self.world.engine.store().read_ranges(&ranges).await.unwrap();
        let pages = ranges.into_iter().zip(pages);
        pages
            .flat_map(|(range, page)| page.into_iter().map(move |one| (range.index.clone(), one)))
            .collect()
    }

    async fn claim(&self, task: &TaskId, step: &str, worker: &str) {
        let ask = StepClaimRequest {
            task: task.clone(),
            step: StepId::new(step).unwrap(),
            attempt: None,
            worker: WorkerId::new(worker).unwrap(),
            principal: Principal::system(),
            length: self.world.claim_length,
            handlers: None,
            request: None,
        };
        let claimed = self.world.claims.claim(&ask).await.unwrap();
        assert_eq!(claimed.step.as_str(), step);
    }

    async fn run_step(&self, task: &TaskId, step: &str) {
        let worker = WorkerId::new("w-test").unwrap();
        self.claim(task, step, worker.as_str()).await;
        let state = self.world.step(task, step).await.unwrap();
        let epoch = self.world.gate(task).await.epoch;
        let step = StepId::new(step).unwrap();
        let at =
            standfast_domain::state::view::Attempt { step, attempt: state.attempt, epoch, worker };
        let outcome = OutcomeReport::Succeeded {
            result: None,
            output: json!({ "n": 1 }),
            artifacts: vec![],
            cost: Amounts::default(),
            checkpoint: None,
            then: Value::Null,
        };
        self.world.claims.complete(task, at, outcome, Principal::system()).await.unwrap();
    }
}

/// Plays a scene over the embedded file and over Redis.
async fn over_both_stores(scene: impl AsyncFn(DamagedInstallation)) {
    scene(DamagedInstallation::embedded().await).await;
    scene(DamagedInstallation::over_redis().await).await;
}

fn sh(id: &str, needs: &[&str], script: &str) -> Value {
    json!({ "id": id, "uses": "exec", "needs": needs, "retry": { "backoff": "10ms" },
            "with": { "command": ["sh", "-c", format!("cd \"$0\"; {script}"), "${{ plan.dir }}"] } })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_record_derived_from_the_log_is_reported_and_restored() {
    over_both_stores(async |mut own| {
        let steps = [sh("a", &[], "true"), sh("b", &["a"], "true"), sh("c", &["b"], "true")];
        let lease = json!({ "limits": { "attempts": 9 } });
        let plan =
            json!({ "kind": "chain", "lease": lease, "deadline": { "in": "1d", "then": "pause" }, "steps": steps });
        let task = own.world.submit(plan).await.unwrap();
        own.run_step(&task, "a").await;
        let entries = own.entries(&task).await;
        assert!(entries.iter().any(|(index, _)| index == "ready:default"), "{entries:?}");
        for field in ["header", "gate", "owner", "lease", "step/a", "step/b"] {
            let before = own.bytes(&task, field).await;
            for damage in DAMAGES {
                own.damage(&task, field, damage).await;
                own.assert_named(&task, field).await;
                if ["header", "step/b"].contains(&field) {
                    // What finds nothing behind an entry takes it out.
                    let gone = entries.iter().map(|entry| IndexChange::remove(entry.clone()));
                    let scope = Scope::Task(task.clone());
                    own.world.engine.change_indexes(scope, gone.collect()).await.unwrap();
                }
                own.assert_restored(&task, field).await;
                assert_eq!(own.bytes(&task, field).await, before, "{field}, {damage:?}");
                assert_eq!(own.entries(&task).await, entries, "{field}, {damage:?}");
            }
        }
        own.start();
        let header = own.world.wait_verified(&task, TaskState::Completed).await;
        assert_eq!(header.attempts, 3);
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repaired_parent_learns_of_children_that_ended() {
    over_both_stores(async |mut own| {
        own.start();
        let script = "until test -e ${{ each.value }}; do sleep 0.02; done; echo ${{ each.value }}";
        let tasks = json!({ "id": "all", "uses": "task",
                            "with": { "each": ["first", "second"],
                                      "plan": { "kind": "part", "steps": [sh("work", &[], script)] } } });
        for (number, field) in ["header", "step/all", "children/all/0"].into_iter().enumerate() {
            for name in ["first", "second"] {
                let _ = std::fs::remove_file(own.world.directory.join(name));
            }
            let plan = json!({ "kind": format!("family{number}"), "steps": [tasks, sh("after", &["all"], "true")] });
            let task = own.world.submit(plan).await.unwrap();
            std::fs::write(own.world.directory.join("first"), "").unwrap();
            wait::until("the first child to end", async || {
                own.world.header(&task).await.filter(|header| header.children_open == 1)
            })
            .await;
            own.damage(&task, field, Damage::Removed).await;
            std::fs::write(own.world.directory.join("second"), "").unwrap();
            let step = StepId::new("all").unwrap();
            for child in own.world.engine.child_tasks(&task, &step, 0..2).await.unwrap() {
                own.world.wait_for_state(&child, &[TaskState::Completed]).await;
            }
            // A process that still knew the record may have written it again.
            assert_eq!(own.repair(&task).await.verification.faults, [], "{field}");
            let header = own.world.wait_verified(&task, TaskState::Completed).await;
            assert_eq!((header.children, header.children_open), (2, 0), "{field}");
        }
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_are_undone_after_their_records_were_repaired() {
    over_both_stores(async |mut own| {
        own.start();
        let mut pay = sh("pay", &[], "echo paid >> done");
        pay["effect"] = json!({ "class": "irreversible" });
        pay["undo"] = json!({ "uses": "exec", "with": sh("x", &[], "echo back >> done")["with"] });
        let wait =
            json!({ "id": "wait", "uses": "timer", "needs": ["pay"], "with": { "for": "1d" } });
        let task = own.world.submit(json!({ "kind": "paid", "steps": [pay, wait] })).await.unwrap();
        wait::until("the timer to be set", async || {
            match own.world.step(&task, "wait").await?.status {
                StepStatus::Held { hold } => (hold.reason == HoldReason::Timer).then_some(()),
                _ => None,
            }
        })
        .await;
        for field in ["effects/pay", "landing/1"] {
            for damage in DAMAGES {
                own.damage(&task, field, damage).await;
                own.assert_named(&task, field).await;
                own.assert_restored(&task, field).await;
            }
        }
        let stop = Command::Stop { reason: None, mode: StopMode::Undo };
        assert!(own.world.execute(&task, stop).await.unwrap());
        own.world.wait_verified(&task, TaskState::Cancelled).await;
        let done = std::fs::read_to_string(own.world.directory.join("done")).unwrap();
        assert_eq!(done, "paid\nback\n");
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_whose_claim_is_damaged_is_taken_over_and_reserves_nothing_more() {
    over_both_stores(async |mut own| {
        let plan = json!({ "kind": "leased", "lease": { "limits": { "attempts": 2 } },
                           "steps": [sh("only", &[], "true")] });
        let mut tasks = Vec::new();
        for damage in [Damage::Removed, Damage::LastByte] {
            let task = own.world.submit(plan.clone()).await.unwrap();
            own.claim(&task, "only", "w-lost").await;
            assert_eq!(own.faults(&task).await, []);
            own.damage(&task, "claim/only", damage).await;
            let faults = own.faults(&task).await;
            assert_eq!(faults[0].record.as_deref(), Some("claim/only"), "{damage:?}: {faults:?}");
            assert!(faults.iter().all(|fault| fault.is_repairable), "{faults:?}");
            let done = own.repair(&task).await;
            assert_eq!(done.verification.faults, [], "{damage:?}");
            tasks.push(task);
        }
        own.start();
        for task in tasks {
            let header = own.world.wait_verified(&task, TaskState::Completed).await;
            assert_eq!(header.attempts, 2, "the lost one counts");
            let found = own.world.engine.read(&task, &[Key::Lease]).await.unwrap();
            let Some(Some(Record::Lease(lease))) = found.get(&Key::Lease) else {
                panic!("{found:?}")
            };
            assert_eq!(lease.reserved, Amounts::default());
        }
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_or_stopped_task_stays_as_it_was() {
    over_both_stores(async |mut own| {
        own.start();
        let done = json!({ "kind": "done", "steps": [sh("only", &[], "echo ran >> runs")] });
        let completed = own.world.submit(done).await.unwrap();
        own.world.wait_verified(&completed, TaskState::Completed).await;
        let wait = json!({ "id": "only", "uses": "timer", "with": { "for": "1d" } });
        let plan = json!({ "kind": "stopped", "steps": [wait, sh("later", &["only"], "echo late >> runs")] });
        let stopped = own.world.submit(plan).await.unwrap();
        let stop = Command::Stop { reason: Some("enough".to_owned()), mode: StopMode::Halt };
        assert!(own.world.execute(&stopped, stop).await.unwrap());
        own.world.wait_verified(&stopped, TaskState::Cancelled).await;
        for (task, fields) in
            [(&completed, &["header", "step/only"][..]), (&stopped, &["header", "gate", "step/only"])]
        {
            let header = wait::until("stale index entries to be cleared", async || {
                own.world.header(task).await.filter(|header| !header.has_stale_entries)
            })
            .await;
            let (gate, entries) = (own.world.gate(task).await, own.entries(task).await);
            for field in fields {
                for damage in DAMAGES {
                    own.damage(task, field, damage).await;
                    own.assert_named(task, field).await;
                    own.assert_restored(task, field).await;
                }
            }
            assert_eq!(own.world.header(task).await, Some(header));
            assert_eq!(own.world.gate(task).await, gate);
            assert_eq!(own.entries(task).await, entries);
        }
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_not_derived_from_the_log_are_reported_and_left_unchanged() {
    over_both_stores(async |own| {
        let steps = [sh("a", &[], "true"), sh("b", &["a"], "true")];
        let plan = json!({ "kind": "chain", "steps": steps });
        for (field, restored) in
            [("out/a/1", true), ("meta", false), ("def/b", false), ("order/0", false)]
        {
            let task = own.world.submit(plan.clone()).await.unwrap();
            own.run_step(&task, "a").await;
            own.damage(&task, field, Damage::Removed).await;
            own.damage(&task, "step/b", Damage::Removed).await;
            let done = own.repair(&task).await;
            assert_eq!(!done.restored.is_empty(), restored, "{field}: {done:?}");
            let left = &done.verification.faults;
            let fault = left.iter().find(|fault| fault.record.as_deref() == Some(field));
            assert!(!fault.expect(field).is_repairable, "{field}: {left:?}");
        }
        own.world.shut_down().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_without_its_version_is_kept_and_replaced() {
    let own = DamagedInstallation::over_redis().await;
    let redis = own.redis.as_ref().unwrap();
    let plan = json!({ "kind": "chain", "steps": [sh("a", &[], "true")] });
    let task = own.world.submit(plan).await.unwrap();
    for field in ["header", "step/a"] {
        let before = own.bytes(&task, field).await;
        let partition = format!("p{:02x}", task.partition().number());
        let key = format!("{{{}:{partition}}}:r:{task}", RedisOptions::new(redis.url()).prefix);
        redis.command(&["HSET", &key, field, "no version"]).await;
        own.assert_named(&task, field).await;
        let (one, other) = tokio::join!(own.repair(&task), own.repair(&task));
        assert_eq!(
            (&one.verification.faults[..], &other.verification.faults[..]),
            (&[][..], &[][..])
        );
        assert_eq!(own.bytes(&task, field).await, before);
        let copies: BTreeSet<&String> = one.copies.iter().chain(&other.copies).collect();
        for copy in copies {
            let kept: Value =
                serde_json::from_slice(&own.world.blobs.get(copy).await.unwrap()).unwrap();
            assert_eq!(kept["records"], json!([{ "record": field, "text": "no version" }]));
        }
    }
    own.world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_artifact_list_is_reported_but_cannot_be_rebuilt() {
    let mut place = DamagedInstallation::embedded().await;
    place.start();
    let command = ["sh", "-c", "echo kept > notes.md"];
    let write = json!({ "id": "write", "uses": "exec", "with": { "command": command },
        "artifact": "notes.md" });
    let task = place.world.submit(json!({ "kind": "notes", "steps": [write] })).await.unwrap();
    place.world.wait_verified(&task, TaskState::Completed).await;
    for damage in [Damage::ByteWithin, Damage::Removed] {
        place.damage(&task, "files/write", damage).await;
        let faults = place.faults(&task).await;
        let named: Vec<_> = faults.iter().map(|fault| fault.record.as_deref()).collect();
        assert_eq!((named, faults[0].is_repairable), (vec![Some("files/write")], false));
        assert_eq!(place.repair(&task).await.restored, [""; 0]);
    }
}

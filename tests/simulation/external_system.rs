//! An unreliable external system that keeps an independent log of the requests it executed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::state::record::EffectClass;

use crate::process::SimulatedProcess;
use crate::random::SimulationRng;
use crate::state::{Simulation, digest};
use crate::trace::pause;

/// How often the outside fails one effect.
const FAILURES_MAX: u64 = 3;

/// How the outside treats one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseBehavior {
    /// Acts and answers.
    Answers,
    /// Acts; its answer never comes.
    LosesAnswer,
    /// Does not act, and says so.
    Refuses,
    /// Neither acts nor answers.
    Drops,
    /// Acts when the sender has long given up, though within the request's time.
    ActsLate,
    /// Acts and answers at the end of the request's time.
    AnswersLate,
}

impl ResponseBehavior {
    pub const ALL: [Self; 6] = [
        Self::Answers,
        Self::LosesAnswer,
        Self::Refuses,
        Self::Drops,
        Self::ActsLate,
        Self::AnswersLate,
    ];

    pub fn name(self) -> String {
        format!("outside {self:?}")
    }

    fn acts(self) -> bool {
        match self {
            Self::Answers | Self::LosesAnswer | Self::ActsLate | Self::AnswersLate => true,
            Self::Refuses | Self::Drops => false,
        }
    }
}

/// What is sent.
#[derive(Clone, Debug)]
pub struct ExternalRequest {
    pub task: String,
    pub step: String,
    /// The effect's name within its step.
    pub name: String,
    pub key: String,
    pub class: EffectClass,
    pub body: Value,
    /// By what the outside can find it again, without knowing any key.
    pub subject: Value,
    pub attempt: u32,
    /// How long it may take once it is sent.
    pub timeout: Duration,
    /// True if its process stood still between the product's last look at the clock and the
    /// sending, or its clock had stood still before: nothing could have held it back.
    pub unaware: bool,
    /// True if its clock stood still lately, so that its claim may seem to hold and does not.
    pub clock_behind: bool,
}

/// One request that came.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    /// When, as a line of the trace.
    pub moment: u64,
    /// When, since the world began.
    pub at: Duration,
    pub request: ExternalRequest,
    /// Digest of its bytes.
    pub bytes: u64,
    pub process: String,
    pub behavior: ResponseBehavior,
    /// When the outside acted on it, as a line of the trace.
    pub acted: Option<u64>,
    /// When its sender heard the answer, as a line of the trace.
    pub answered: Option<u64>,
    /// True if the sender's code has handed the answer on.
    pub reported: bool,
    /// True if the product did not take its receipt.
    pub receipt_rejected: bool,
}

impl ReceivedRequest {
    /// True if its sender knew before a moment that the outside had not acted.
    pub fn was_refused_before(&self, moment: u64) -> bool {
        self.behavior == ResponseBehavior::Refuses
            && self.answered.is_some_and(|heard| heard < moment)
    }

    /// Gives the generation that its key names.
    pub fn generation(&self) -> u32 {
        let last = self.request.key.rsplit('/').next();
        last.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{}", self.request.key))
    }
}

/// One question whether something had happened, and the answer.
#[derive(Clone, Debug)]
pub struct EffectCheckRecord {
    pub moment: u64,
    pub task: String,
    pub step: String,
    pub name: String,
    pub happened: bool,
}

/// What a sender hears.
#[derive(Debug)]
pub enum ExternalReply {
    /// It has happened; the number of the receipt.
    Receipt(usize),
    /// It has not.
    Refused,
    /// Nothing.
    Silence,
}

/// The ledger.
pub struct ExternalSystem {
    sent: Mutex<Vec<ReceivedRequest>>,
    checks: Mutex<Vec<EffectCheckRecord>>,
    /// In how many of a thousand cases it does not simply act and answer.
    failure_permille: u64,
    /// How often it will still fail to, by effect: what fails for ever never ends.
    failures_left: Mutex<BTreeMap<String, u64>>,
}

impl ExternalSystem {
    pub fn generate(random: &mut SimulationRng) -> Self {
        Self::failing(*random.pick(&[0, 150, 400, 750]))
    }

    /// Makes a world outside that fails in so many of a thousand cases.
    pub fn failing(failure_permille: u64) -> Self {
        let failures_left = Mutex::default();
        Self { sent: Mutex::default(), checks: Mutex::default(), failure_permille, failures_left }
    }

    pub fn sent(&self) -> Vec<ReceivedRequest> {
        self.sent.lock().unwrap().clone()
    }

    pub fn checks(&self) -> Vec<EffectCheckRecord> {
        self.checks.lock().unwrap().clone()
    }

    fn choose_behavior(&self, world: &Simulation, key: &str) -> ResponseBehavior {
        if !self.fails(world, key) {
            return ResponseBehavior::Answers;
        }
        *world.random.lock().unwrap().pick(&ResponseBehavior::ALL)
    }

    /// Draws whether something goes wrong outside. It knows nothing of the calm within.
    pub fn fails(&self, world: &Simulation, key: &str) -> bool {
        let mut patience = self.failures_left.lock().unwrap();
        let left = patience.entry(key.to_owned()).or_insert(FAILURES_MAX);
        let fails = *left > 0 && world.chance(self.failure_permille);
        *left -= u64::from(fails);
        fails
    }

    /// Takes a request; gives its number.
    fn receive(
        &self,
        process: &SimulatedProcess,
        request: ExternalRequest,
        way: ResponseBehavior,
    ) -> usize {
        let (world, mut sent) = (&process.world, self.sent.lock().unwrap());
        let number = sent.len();
        let bytes = digest(request.body.to_string().as_bytes());
        let (key, class) = (&request.key, request.class);
        let moment = world.trace.record(
            &process.name,
            format_args!(
                "send {number}: {key} ({class}) of {bytes:x}, attempt {}: {way:?}",
                request.attempt
            ),
        );
        world.trace.count(&format!("sent {class}"));
        world.trace.count(&way.name());
        let (acted, heard, told, not_taken) = (None, None, false, false);
        let (at, process) = (world.trace.elapsed(), process.name.clone());
        sent.push(ReceivedRequest {
            moment,
            at,
            request,
            bytes,
            process,
            behavior: way,
            acted,
            answered: heard,
            reported: told,
            receipt_rejected: not_taken,
        });
        number
    }

    /// Acts on a request: on an idempotent one only if nothing came under its key before.
    fn act(&self, world: &Simulation, number: usize) {
        let mut sent = self.sent.lock().unwrap();
        let moment = world.trace.record("out", format_args!("acts on {number}"));
        if earlier_execution(&sent, number).is_none() {
            sent[number].acted = Some(moment);
        }
    }

    fn deliver_reply(&self, process: &SimulatedProcess, number: usize) -> ExternalReply {
        let mut sent = self.sent.lock().unwrap();
        let way = sent[number].behavior;
        let moment =
            process.world.trace.record(&process.name, format_args!("hears of {number}: {way:?}"));
        sent[number].answered = Some(moment);
        match way.acts() {
            true => ExternalReply::Receipt(earlier_execution(&sent, number).unwrap_or(number)),
            false => ExternalReply::Refused,
        }
    }

    /// Notes that the sender's code has handed the answer on.
    pub fn mark_reported(&self, number: usize) {
        self.sent.lock().unwrap()[number].reported = true;
    }

    /// Notes that the product did not take a receipt.
    pub fn mark_receipt_rejected(&self, number: usize) {
        self.sent.lock().unwrap()[number].receipt_rejected = true;
    }

    /// Looks for what has happened under a key, as a person would.
    pub fn find_receipt(&self, key: &str) -> Option<Value> {
        let sent = self.sent.lock().unwrap();
        let found = sent.iter().position(|sent| sent.request.key == key && sent.acted.is_some());
        found.map(receipt)
    }

    /// Gives what it acted on, if a receipt names that.
    pub fn request_of_receipt<'s>(
        sent: &'s [ReceivedRequest],
        receipt: &Value,
    ) -> Option<&'s ReceivedRequest> {
        let number = usize::try_from(receipt["receipt"].as_u64()?).ok()?;
        sent.get(number).filter(|sent| sent.acted.is_some())
    }
}

/// Gives the request under the same key on which the outside has acted already, if it knows keys.
fn earlier_execution(sent: &[ReceivedRequest], number: usize) -> Option<usize> {
    let one = &sent[number].request;
    if one.class != EffectClass::Idempotent {
        return None;
    }
    sent.iter().position(|other| other.request.key == one.key && other.acted.is_some())
}

/// What proves that a request was acted on.
pub fn receipt(number: usize) -> Value {
    json!({ "receipt": number })
}

/// Sends a request and waits for what comes back. Once it has left, it gets there whatever
/// becomes of its sender. Gives its number too.
pub async fn send(
    process: &Arc<SimulatedProcess>,
    request: ExternalRequest,
) -> (usize, ExternalReply) {
    let (world, timeout) = (process.world.clone(), request.timeout);
    let way = world.external.choose_behavior(&world, &request.key);
    let soon = world.random_duration(1, 300);
    let most = u64::try_from(timeout.as_millis()).unwrap();
    let late = world.random_duration(most / 2, most - 1);
    let number = world.external.receive(process, request, way);
    let (acts_after, comes_back) = match way {
        ResponseBehavior::Answers | ResponseBehavior::Refuses => (soon, Some(soon * 2)),
        ResponseBehavior::LosesAnswer | ResponseBehavior::Drops => (soon, None),
        ResponseBehavior::ActsLate => (late, None),
        ResponseBehavior::AnswersLate => (late, Some(late + Duration::from_millis(1))),
    };
    if way.acts() {
        let outside = world.clone();
        tokio::spawn(async move {
            pause(acts_after).await;
            outside.external.act(&outside, number);
        });
    }
    let left = world.trace.elapsed();
    process.checkpoint_at("after send").await;
    let Some(back) = comes_back else {
        let breaks = world.random_duration(0, most);
        pause(breaks).await;
        process.checkpoint().await;
        return (number, ExternalReply::Silence);
    };
    pause(back).await;
    process.checkpoint().await;
    if world.trace.elapsed() > left + timeout {
        return (number, ExternalReply::Silence); // it stood still, and the connection is gone
    }
    (number, world.external.deliver_reply(process, number))
}

/// Asks the outside whether something has happened; `None`: it gives no answer.
pub async fn check(
    process: &Arc<SimulatedProcess>,
    task: &str,
    step: &str,
    name: &str,
    about: &Value,
) -> Option<Option<Value>> {
    let world = &process.world;
    let silent = world.external.fails(world, &format!("{task}/{step}/{name} is asked for"));
    let there = world.random_duration(1, 300);
    pause(there).await;
    if silent {
        world.trace.count("check unanswered");
        process.checkpoint().await;
        return None;
    }
    let found = {
        let sent = world.external.sent.lock().unwrap();
        sent.iter().position(|ReceivedRequest { request, acted, .. }| {
            let same = request.task == task && request.step == step && request.name == name;
            same && request.subject == *about && acted.is_some()
        })
    };
    let happened = found.is_some();
    let moment =
        world.trace.record(&process.name, format_args!("checks {task}/{step}/{name}: {happened}"));
    world.trace.count(&format!("check {}", if happened { "yes" } else { "no" }));
    let (task, step, name) = (task.to_owned(), step.to_owned(), name.to_owned());
    let checked = EffectCheckRecord { moment, task, step, name, happened };
    world.external.checks.lock().unwrap().push(checked);
    process.checkpoint().await;
    Some(found.map(receipt))
}

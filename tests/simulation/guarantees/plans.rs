//! Generates plans from blocks, which nest in added steps and child tasks.
//!
//! A step is named `BLOCK_ROLE_NUMBER`. Each one receives and returns `cents` and `data`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::coverage::STEP_TYPES;
use super::journal::text;
use crate::random::SimulationRng;

pub const OWNER: &str = "user:ana";
pub const APPROVERS: [&str; 3] = [OWNER, "user:ben", "user:cy"];
/// Approves only after an escalation.
pub const MANAGER: &str = "user:dan";
/// May do everything except approve.
pub const ADMIN: &str = "user:olga";
/// An operator whose token does not allow the `pay` handler.
pub const RESTRICTED: &str = "user:ray";
pub const USERS: [&str; 6] = [OWNER, APPROVERS[1], APPROVERS[2], MANAGER, ADMIN, RESTRICTED];

/// The estimated and actual cost of every attempt, in micro-dollars.
pub const ATTEMPT_COST: u64 = 1_000_000;
/// The terms of the concurrency limit and the rate limit that all jobs share.
pub const CONCURRENCY: usize = 1;
pub const RATE: (usize, i64) = (2, 500);
/// The delay of a delayed or debounced task, in milliseconds.
pub const START_DELAY: i64 = 400;
/// A handler replaces this with its round in the steps that it adds.
pub const ROUND: &str = "ROUND";
/// More than fits into a record.
pub const LARGE_BYTES: usize = 270_000;
/// More steps than one commit can notify or rewind.
const WIDE_STEPS: usize = 201;
/// More steps without needs than one commit releases.
const WIDE_ROOTS: usize = 51;
/// More steps than one commit can write.
const LONG_CHAIN_STEPS: u64 = 510;

/// A few steps that exercise one feature.
#[derive(Clone, Copy, Debug)]
pub enum Block {
    Work,
    Redo,
    Payment,
    /// A payment with the `approval` field.
    ApprovalField,
    /// A payment after an `approval` step.
    ApprovalStep,
    /// A payment after a child task that asks for the approval.
    ApprovalInChild,
    /// A payment and a fallback, each with an `if` on the outcome of an `approval` step.
    ApprovalBranch,
    Timer,
    Input,
    Signal,
    FanIn,
    /// A durable function that pays.
    Function,
}

/// Plans at a size limit are expensive, so fixed seeds use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Mixed,
    Wide,
    LongChain,
    LargeData,
}

/// One submission, and what the oracle knows about its plan.
#[derive(Default)]
pub struct Job {
    pub plan: Value,
    /// The approval that a block's payment needs, as written in the plan.
    pub approvals: BTreeMap<String, Value>,
    /// Each step as written in the plan, by [`stem`].
    pub steps: BTreeMap<String, Value>,
}

pub fn block(step: &str) -> &str {
    step.split('_').next().unwrap_or_default()
}

/// Returns the role in a step's name, or in the `NAME-N` of the application's calls. An undo step
/// has none.
pub fn role(step: &str) -> &str {
    match step.split_once('-') {
        _ if step.contains('~') => "",
        _ if step == "main" => "flow",
        Some((name, _)) => name.trim_end_matches(char::is_numeric),
        None => step.split('_').nth(1).unwrap_or_default(),
    }
}

/// Returns a step's name without the suffixes that are chosen at run time.
pub fn stem(step: &str) -> &str {
    step.match_indices('_').nth(2).map_or(step, |(end, _)| &step[..end])
}

/// Returns a value that changes if it is evaluated, rounded or dropped.
pub fn sample_data(seed: u64) -> Value {
    let samples = [
        json!("${{ input.cents }}"),
        json!("key: ${{ secrets.TOKEN }}"),
        json!("${{ unclosed"),
        json!(1_234_567_890_123_456_789_i64),
        json!([u64::MAX, i64::MIN]),
        json!([1_424_953_923_781_206.2, 0.00001]),
        json!({ "${{ 1 }}": null, "": [] }),
        json!("1.10 张三 😀 \"\\\n"),
    ];
    SimulationRng::new(!seed).pick(&samples).clone()
}

/// Where a step is placed.
#[derive(Clone, Default)]
struct Position {
    needs: Option<String>,
    /// The step whose output it reads. Without one it reads the task's input.
    source: Option<String>,
    /// Appended to its name.
    suffix: String,
    depth: u32,
}

impl Position {
    fn after(&self, step: &Value) -> Self {
        Self { needs: Some(text(&step["id"]).to_owned()), ..self.clone() }
    }

    fn reading(&self, step: &Value) -> Self {
        Self { source: Some(text(&step["id"]).to_owned()), ..self.after(step) }
    }

    fn values(&self) -> Value {
        values(&self.source.as_ref().map_or("input".into(), |id| format!("steps.{id}.output")))
    }
}

fn values(from: &str) -> Value {
    json!({ "cents": template(from, "cents"), "data": template(from, "data") })
}

fn template(from: &str, field: &str) -> String {
    format!("${{{{ {from}.{field} }}}}")
}

struct Generator {
    random: SimulationRng,
    number: usize,
    block: String,
    steps: usize,
    /// Whether the approval step of the current block shows a step's output.
    asks_about_output: bool,
    /// Whether steps have concurrency limits, rate limits and priorities.
    has_flow_control: bool,
    /// Whether steps share a workspace, read a data source and may get standing approvals.
    has_agents: bool,
    job: Job,
}

pub fn generate(
    mut random: SimulationRng,
    number: usize,
    shape: Shape,
    has_agents: bool,
    input: Value,
) -> Job {
    let has_agents = has_agents && shape == Shape::Mixed;
    let (block, job) = ("b0".to_owned(), Job::default());
    let (has_flow_control, asks_about_output) =
        (shape == Shape::Mixed && random.chance(400), false);
    let mut generator = Generator {
        random,
        number,
        block,
        steps: 0,
        asks_about_output,
        has_flow_control,
        has_agents,
        job,
    };
    let steps = match shape {
        Shape::Mixed => generator.mixed(),
        Shape::Wide => generator.wide(),
        Shape::LongChain => generator.long_chain(),
        Shape::LargeData => generator.large_data(),
    };
    let mut plan = generator.plan(steps);
    plan["input"] = input;
    plan["operators"] = json!([ADMIN, RESTRICTED]);
    plan["approvers"] = json!(APPROVERS);
    plan["viewers"] = json!([MANAGER]);
    if shape == Shape::Mixed {
        generator.add_options(&mut plan);
    }
    Job { plan, ..generator.job }
}

impl Generator {
    fn plan(&mut self, steps: Vec<Value>) -> Value {
        self.register(&steps);
        json!({ "kind": format!("job-{}", self.number), "steps": steps })
    }

    fn register(&mut self, steps: &[Value]) {
        let named = steps.iter().map(|step| (stem(text(&step["id"])).to_owned(), step.clone()));
        self.job.steps.extend(named);
    }

    fn add_options(&mut self, plan: &mut Value) {
        match self.random.below(12) {
            0..=2 => plan["lease"] = json!({ "limits": { "usd": self.random.between(2, 12) } }),
            3 => plan["lease"] = json!({ "for": "6s" }),
            4 => plan["lease"] = narrow_lease(&mut self.random),
            5 => plan["lease"] = json!({ "approve": ["irreversible"] }),
            _ => {}
        }
        if self.has_agents {
            plan["lease"]["standing"] = json!(["pay"]);
            if self.random.chance(200) {
                plan["lease"]["data"] = json!(["other"]);
            }
        }
        if self.random.chance(80) {
            let then = self.random.pick(&["pause", "fail", "stop"]);
            plan["deadline"] = json!({ "in": "5s", "then": then });
        }
        if self.random.chance(100) {
            plan["finally"] = json!([self.work("finally", &Position::default())]);
        }
        if self.has_flow_control {
            match self.random.below(8) {
                0 => plan["priority"] = json!(self.random.between(1, 9)),
                1 | 2 => plan["fairness"] = json!(format!("tenant-{}", self.random.below(2))),
                3 => plan["start"] = json!(format!("{START_DELAY}ms")),
                4 => {
                    let period = format!("{START_DELAY}ms");
                    plan["debounce"] = json!({ "key": "default", "period": period });
                }
                5 => plan["singleton"] = json!({ "key": "default", "mode": "join" }),
                _ => {}
            }
        }
    }

    fn add_limits(&mut self, step: &mut Value) {
        if self.random.chance(700) {
            step["concurrency"] = json!({ "key": "gpu", "max": CONCURRENCY });
        }
        if self.random.chance(500) {
            step["rate"] =
                json!({ "key": "model", "limit": RATE.0, "per": format!("{}ms", RATE.1) });
        }
        if self.random.chance(200) {
            step["priority"] = json!(self.random.below(10));
        }
    }

    fn mixed(&mut self) -> Vec<Value> {
        let blocks: Vec<Block> = STEP_TYPES.iter().flat_map(|kind| kind.drawn).copied().collect();
        let mut steps = Vec::new();
        for number in 0..self.random.between(1, 2) {
            (self.block, self.asks_about_output) = (format!("b{number}"), false);
            let mut at = Position::default();
            if let Some(last) = steps.last().filter(|_| self.random.chance(500)) {
                at = at.after(last);
            }
            let block = *self.random.pick(&blocks);
            steps.extend(self.nest(block, &at));
        }
        steps
    }

    /// Places a block directly, behind another step, in added steps or in child tasks.
    fn nest(&mut self, block: Block, at: &Position) -> Vec<Value> {
        let deeper = Position { depth: at.depth + 1, ..at.clone() };
        match self.random.below(8 + 8 * u64::from(at.depth)) {
            _ if at.depth == 2 => self.steps_of(block, at),
            0 | 1 => {
                let mut adder = self.work("add", at);
                let mut links = *self.random.pick(&[0, 0, 0, 1, 3]);
                // The end of a chain reads the task's input, so the approver must have seen that.
                if self.asks_about_output {
                    links = 0;
                }
                let mut inner = Position { needs: None, ..deeper.reading(&adder) };
                if links > 0 {
                    inner.source = None;
                }
                if self.random.chance(600) {
                    inner.suffix += &format!("_{ROUND}{}", at.depth);
                }
                let then = self.nest(block, &inner);
                self.register(&then);
                adder["args"] = json!({ "then": then, "links": links, "depth": at.depth });
                vec![adder]
            }
            2 | 3 => {
                let steps = self.nest(block, &Position { depth: deeper.depth, ..<_>::default() });
                let count = self.random.between(1, 2);
                let mut step = self.children(steps, count, at);
                match self.random.below(10) {
                    0 => step["join"] = json!(self.random.pick(&["any", "settled", "none"])),
                    1 | 2 => step["on_stop"] = json!(self.random.pick(&["wait", "detach"])),
                    3 => step["on_child_failure"] = json!("stop_siblings"),
                    _ => {}
                }
                vec![step]
            }
            4 => {
                let first = self.work("work", at);
                let rest = self.nest(block, &deeper.reading(&first));
                [vec![first], rest].concat()
            }
            _ => self.steps_of(block, at),
        }
    }

    fn steps_of(&mut self, block: Block, at: &Position) -> Vec<Value> {
        match block {
            Block::Work => {
                let first = self.work("work", at);
                self.with_reader(first, at)
            }
            Block::Redo => {
                let pay = self.payment(at);
                let mut review = self.work("review", &at.after(&pay));
                review["on_failure"] = json!({ "redo": pay["id"], "max": 1 });
                vec![pay, review]
            }
            Block::Payment => vec![self.payment(at)],
            Block::ApprovalField => {
                let mut pay = self.payment(at);
                pay["approval"] = self.approval();
                if !self.has_agents {
                    return vec![pay];
                }
                // A second round, which a standing approval can cover.
                let mut review = self.work("review", &at.after(&pay));
                review["on_failure"] = json!({ "redo": pay["id"], "max": 2 });
                vec![pay, review]
            }
            Block::Function => {
                let function = self.function(at);
                self.with_reader(function, at)
            }
            Block::ApprovalStep => self.approval_step(at),
            Block::ApprovalInChild => {
                let ask = self.ask(&Position::default());
                let tasks = self.children(vec![ask], 1, at);
                let mut pay = self.payment(&at.after(&tasks));
                pay["with"] = values(&child_output(&tasks, 0));
                vec![tasks, pay]
            }
            Block::ApprovalBranch => {
                let mut ask = self.ask(at);
                ask["on_failure"] = json!("continue");
                let status = format!("steps.{}.status", text(&ask["id"]));
                let mut pay = self.payment(&at.reading(&ask));
                pay["if"] = json!(format!("{status} == 'succeeded'"));
                let mut fallback = self.work("fallback", &at.after(&ask));
                fallback["if"] = json!(format!("{status} != 'succeeded'"));
                vec![ask, fallback, pay]
            }
            Block::Timer => {
                let timer = self.timer(at);
                let next = self.work("work", &at.after(&timer));
                vec![timer, next]
            }
            Block::Input => {
                let with = json!({ "says": "Enter an amount", "schema": { "type": "object" } });
                let input = self.step("input", "input", with, at);
                self.with_reader(input, at)
            }
            Block::Signal => {
                let with = json!({ "name": "go", "expires": "2s", "on_expiry": "skip" });
                let signal = self.step("signal", "signal", with, at);
                self.with_reader(signal, at)
            }
            Block::FanIn => {
                let work = self.work("work", &Position::default());
                let tasks = self.children(vec![work], 2, at);
                let mut reader = self.work("work", &at.after(&tasks));
                reader["with"] = values(&child_output(&tasks, 1));
                vec![tasks, reader]
            }
        }
    }

    fn approval_step(&mut self, at: &Position) -> Vec<Value> {
        let mut steps = vec![self.ask(at)];
        if self.random.chance(200) {
            steps[0]["on_failure"] = json!("continue");
        }
        let mut next =
            if self.random.chance(500) { at.reading(&steps[0]) } else { at.after(&steps[0]) };
        if self.random.chance(400) {
            // Leaves time for commands between the approval and the payment.
            steps.push(self.timer(&next));
            next = next.after(&steps[1]);
        }
        let payment = match self.random.below(7) {
            0 => Block::Redo,
            1 => Block::Function,
            _ => Block::Payment,
        };
        [steps, self.nest(payment, &next)].concat()
    }

    fn function(&mut self, at: &Position) -> Value {
        let call = &Position { suffix: at.suffix.clone(), ..Position::default() };
        let in_child = self.random.chance(200);
        let mut pay = self.payment(&if in_child { Position::default() } else { call.clone() });
        if !self.job.approvals.contains_key(&self.block) && self.random.chance(400) {
            pay["approval"] = self.approval();
        }
        if in_child {
            pay = self.children(vec![pay], 1, call);
        }
        let mut inline = self.work("inline", call);
        inline["uses"] = json!("inline");
        let mut stages = vec![
            vec![self.work("work", call), self.timer(call), self.work("work", call)],
            vec![inline, self.step("value", "value", Value::Null, call)],
            vec![pay, self.step("signal", "signal", json!({ "name": "go" }), call)],
            vec![self.work("work", call)],
        ];
        stages.iter_mut().for_each(|stage| stage.truncate(self.random.between(1, 3) as usize));
        self.register(&stages.concat());
        let mut function = self.step("flow", "flow", at.values(), at);
        (function["function"], function["args"]) = (json!(true), json!({ "stages": stages }));
        function
    }

    fn step(&mut self, role: &str, uses: &str, with: Value, at: &Position) -> Value {
        self.steps += 1;
        let id = format!("{}_{role}_{}{}", self.block, self.steps, at.suffix);
        json!({ "id": id, "uses": uses, "needs": at.needs.as_slice(), "with": with })
    }

    fn work(&mut self, role: &str, at: &Position) -> Value {
        let mut step = self.step(role, "work", at.values(), at);
        step["with"]["job"] = json!(self.number);
        step["retry"] = json!({ "max_attempts": 2, "backoff": "100ms" });
        step["cost"] = json!({ "estimate": { "usd": 1 } });
        if self.has_flow_control && role != "inline" {
            self.add_limits(&mut step);
        }
        if self.has_agents && ["work", "add", "review"].contains(&role) {
            let is_alone = step.get("concurrency").is_none();
            step["workspace"] = json!(is_alone && self.random.chance(800));
        }
        step
    }

    fn with_reader(&mut self, source: Value, at: &Position) -> Vec<Value> {
        let reader = self.work("work", &at.reading(&source));
        vec![source, reader]
    }

    fn timer(&mut self, at: &Position) -> Value {
        self.step("timer", "timer", json!({ "for": "1500ms" }), at)
    }

    fn payment(&mut self, at: &Position) -> Value {
        let mut step = self.work("pay", at);
        step["uses"] = json!("pay");
        step["timeout"] = json!({ "attempt": "6s" });
        step["effect"] = match self.random.below(8) {
            // The handler records the effect at run time, as with an SDK.
            0 | 1 => return step,
            2 => json!({ "class": "idempotent" }),
            3 => json!({ "class": "checkable", "check": { "uses": "check", "with": {} } }),
            _ => json!({ "class": "irreversible" }),
        };
        if self.random.chance(500) {
            step["undo"] = json!({ "uses": "refund", "with": { "key": "${{ effect.key }}" } });
        }
        step
    }

    fn approval(&mut self) -> Value {
        let mut approval = json!({
            "says": "Pay",
            "quorum": self.random.pick(&[1, 1, 1, 2]),
            "owner": self.random.chance(600),
        });
        if self.random.chance(400) {
            let then =
                [json!("skip"), json!("skip"), json!("fail"), json!({ "escalate": MANAGER })];
            approval["expires"] = json!(format!("{}ms", self.random.between(300, 2_000)));
            approval["on_expiry"] = self.random.pick(&then).clone();
        }
        self.job.approvals.insert(self.block.clone(), approval.clone());
        approval
    }

    fn ask(&mut self, at: &Position) -> Value {
        let mut with = self.approval();
        with["input"] = at.values();
        self.asks_about_output = at.source.is_some();
        self.step("ask", "approval", with, at)
    }

    fn children(&mut self, steps: Vec<Value>, count: u64, at: &Position) -> Value {
        let each: Vec<u64> = (0..count).collect();
        let with = json!({ "each": each, "input": at.values(), "plan": self.plan(steps) });
        self.step("tasks", "task", with, at)
    }

    fn wide(&mut self) -> Vec<Value> {
        let mut steps = vec![self.work("work", &Position::default())];
        let root = Position::default();
        let dependent = root.after(&steps[0]);
        for at in [&dependent; WIDE_STEPS].into_iter().chain([&root; WIDE_ROOTS]) {
            let mut step = self.timer(at);
            step["if"] = json!("false");
            steps.push(step);
        }
        steps
    }

    fn long_chain(&mut self) -> Vec<Value> {
        let mut adder = self.work("add", &Position::default());
        adder["args"] = json!({ "then": [], "links": LONG_CHAIN_STEPS, "depth": 0 });
        self.with_reader(adder, &Position::default())
    }

    fn large_data(&mut self) -> Vec<Value> {
        let at = Position::default();
        let mut source = self.work("large", &at);
        let mut from = format!("steps.{}.output", text(&source["id"]));
        if self.random.chance(500) {
            source = self.children(vec![source], 1, &at);
            from = child_output(&source, 0);
        }
        let mut reader = self.work("work", &at.after(&source));
        reader["with"] = values(&from);
        reader["with"]["large"] = json!(template(&from, "large"));
        vec![source, reader]
    }
}

fn child_output(step: &Value, index: usize) -> String {
    format!("steps.{}.output.results[{index}].output", text(&step["id"]))
}

/// Returns lease terms that restrict payments.
pub fn narrow_lease(random: &mut SimulationRng) -> Value {
    match random.below(4) {
        0 => json!({ "tools": ["work"] }),
        1 => json!({ "effects": ["idempotent"] }),
        2 => json!({ "approve": ["irreversible"] }),
        _ => json!({ "limits": { "usd": 2 } }),
    }
}

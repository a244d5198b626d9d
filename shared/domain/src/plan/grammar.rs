//! The names of the grammar, once: the reader accepts exactly these, and the schema describes
//! exactly these.

use serde_json::Value;

use super::schema as form;

/// One field of an object.
pub(super) struct FieldSpec {
    /// Its name.
    pub(super) name: &'static str,
    /// What it means, for its reader and for the schema.
    pub(super) description: &'static str,
    /// The schema of its value.
    pub(super) schema: fn() -> Value,
}

/// One kind of object.
pub(super) struct ObjectSpec {
    /// What it is, as in "expected a plan, found …".
    pub(super) what: &'static str,
    /// All fields that it may have.
    pub(super) fields: &'static [FieldSpec],
    /// Those that it must have.
    pub(super) required: &'static [&'static str],
    /// Those that a later version brings: refused by name rather than as unknown.
    pub(super) later: &'static [&'static str],
}

const fn field(name: &'static str, says: &'static str, form: fn() -> Value) -> FieldSpec {
    FieldSpec { name, description: says, schema: form }
}

/// What a step cannot have that only waits, as no worker runs it.
pub(super) const NOT_OF_WAITS: &[&str] =
    &["queue", "timeout", "retry", "artifact", "effect", "undo", "approval", "cost"];
/// What only a step has that runs tasks.
pub(super) const OF_TASKS: &[&str] = &["join", "on_child_failure", "on_stop"];

/// Returns the fields that `args` may have in a step that no worker runs; `None` for a handler.
pub(super) fn args_of_wait(uses: &str) -> Option<&'static [&'static str]> {
    match uses {
        "timer" => Some(&[]),
        "task" => Some(&["each", "input"]),
        "approval" => Some(&["input"]),
        "input" => Some(&["schema", "suggested"]),
        "signal" => Some(&["key"]),
        _ => None,
    }
}

/// The whole plan.
pub(super) const PLAN: ObjectSpec = ObjectSpec {
    what: "a plan",
    fields: &[
        field("kind", "What the task is for, such as `release-notes`.", form::name),
        field("goal", "The goal in the author's own words; at most 4 KiB.", form::text),
        field("input", "Values that templates read as `input`.", form::any_object),
        field("owner", "Who owns the task; by default who submits it.", form::principal),
        field("viewers", "Who may see the task.", form::principals),
        field("operators", "Who may act on the task besides its owner.", form::principals),
        field("approvers", "Who decides the task's approvals.", form::principals),
        field("labels", "Names and values to filter by; at most 32.", form::labels),
        field(
            "idempotency_key",
            "The same key and plan, submitted again, give the same task.",
            form::idempotency_key,
        ),
        field(
            "artifacts",
            "Artifacts that must exist at the end, as `STEP/NAME`.",
            form::artifact_list,
        ),
        field(
            "deadline",
            "When its end must be decided, and what happens if not; `finally` is not bound.",
            form::deadline,
        ),
        field("retention", "How long everything is kept after the end.", form::span),
        field(
            "complete_when",
            "A CEL expression that must be true for the task to complete; without `${{ }}`.",
            form::expression,
        ),
        field(
            "steps",
            "The steps; each runs once the steps that it needs are settled.",
            form::steps,
        ),
        field("finally", "Steps that run at every end, a stop included.", form::finally),
        field("lease", "What the task may do.", form::lease),
        field(
            "output",
            "The task's result: any value, in which strings may contain templates.",
            form::anything,
        ),
        field(
            "wait_for_handlers",
            "Accepts handlers that no worker has announced yet; their steps wait for one.",
            form::boolean,
        ),
    ],
    required: &["kind", "steps"],
    later: &[],
};

/// A plan's `lease`: what the task may do.
pub(super) const LEASE: ObjectSpec = ObjectSpec {
    what: "a lease",
    fields: &[
        field("for", "How long it holds, from the submission on.", form::span),
        field(
            "tools",
            "Handlers that steps may run, and `queue:NAME` for where they may wait; `*` stands for \
             any ending.",
            form::tools,
        ),
        field("effects", "Classes of effects that steps may have.", form::effect_classes),
        field(
            "approve",
            "Classes of effects that a person must approve, whatever their steps say.",
            form::effect_classes,
        ),
        field(
            "limits",
            "How much the task may spend: `usd`, `tokens`, `calls` or whatever else handlers \
             report, and `seconds`, `attempts`, `failures`, `repeats`, `idle_steps`.",
            form::limits,
        ),
    ],
    required: &[],
    later: &[],
};

/// One of the limits of a lease, as an object.
pub(super) const LIMIT: ObjectSpec = ObjectSpec {
    what: "a limit",
    fields: &[
        field("ask", "Beyond this much, a person is asked first.", form::amount),
        field("limit", "So much, and no more.", form::amount),
        field("then", "What happens at the limit; by default `pause`.", form::deadline_then),
    ],
    required: &[],
    later: &[],
};

/// A step's `cost`.
pub(super) const COST: ObjectSpec = ObjectSpec {
    what: "a cost",
    fields: &[field("estimate", "What one attempt costs at most.", form::estimate)],
    required: &["estimate"],
    later: &[],
};

/// One step.
pub(super) const STEP: ObjectSpec = ObjectSpec {
    what: "a step",
    fields: &[
        field("id", "The step's name within its plan.", form::name),
        field(
            "uses",
            "The handler that runs; or, without a worker: `timer`, `approval`, `input`, \
             `signal` or `task`.",
            form::uses,
        ),
        field(
            "function",
            "Runs `uses` as a durable function. Implied once a worker has announced it as one.",
            form::boolean,
        ),
        field("queue", "Where the step waits for a worker; by default `default`.", form::name),
        field("needs", "Steps that must be settled first.", form::needs),
        field("if", "A CEL expression; the step is skipped unless it is true.", form::expression),
        field("with", "The handler's input; texts may hold templates, `${{ }}`.", form::any_object),
        field(
            "args",
            "Literal input, never evaluated. Beside `with`, an object that is merged with it.",
            form::anything,
        ),
        field("timeout", "How long the step may take.", form::timeout),
        field("retry", "How often and when a failed attempt is followed by another.", form::retry),
        field(
            "artifact",
            "A file or directory in the attempt's directory that is kept.",
            form::artifact,
        ),
        field("checkpoint", "The name of the checkpoint that its success makes.", form::name),
        field("on_failure", "What follows when the step has failed for good.", form::on_failure),
        field(
            "join",
            "Of a step that runs tasks: how many must complete, or `none` to go on once they are \
             started; by default `all`.",
            form::join,
        ),
        field(
            "on_child_failure",
            "What follows when one of its tasks does not complete; by default `fail` with `join: \
             all`, else `continue`.",
            form::on_child_failure,
        ),
        field(
            "on_stop",
            "What becomes of its open tasks when the task that runs the step is stopped or fails; \
             by default `stop`.",
            form::on_stop,
        ),
        field("effect", "What the step changes outside, and what may be repeated.", form::effect),
        field(
            "undo",
            "What undoes each of its effects that has landed, when a stop asks for that.",
            form::undo,
        ),
        field("approval", "Who must approve the step before it runs.", form::approval),
        field("cost", "What an attempt of the step costs.", form::cost),
    ],
    required: &["id", "uses"],
    later: &["concurrency", "priority", "reads", "workspace"],
};

/// A step's `timeout`.
pub(super) const TIMEOUT: ObjectSpec = ObjectSpec {
    what: "time limits",
    fields: &[
        field(
            "queue",
            "The longest time from ready to started, each time anew; then the step fails for good.",
            form::span,
        ),
        field("attempt", "The longest time of one attempt; by default `30m`.", form::span),
        field(
            "heartbeat",
            "The longest silence of the handler; then the attempt ends as a timeout.",
            form::span,
        ),
        field(
            "total",
            "The longest time from first ready to settled, all attempts and waits included.",
            form::span,
        ),
    ],
    required: &[],
    later: &[],
};

/// A step's `retry`.
pub(super) const RETRY: ObjectSpec = ObjectSpec {
    what: "rules of retry",
    fields: &retry(form::attempts),
    required: &[],
    later: &[],
};

/// The fields of `retry`; how many attempts there may be depends on whose it is.
const fn retry(attempts: fn() -> Value) -> [FieldSpec; 5] {
    [
        field("max_attempts", "Attempts, the first included; by default 3.", attempts),
        field("backoff", "The wait after the first attempt; by default `1s`.", form::span),
        field("factor", "What each further wait is multiplied by; by default 2.", form::factor),
        field(
            "max_backoff",
            "The longest wait; by default `1m`, or `backoff` if that is longer.",
            form::span,
        ),
        field("max_elapsed", "No retry starts later than this after the first ready.", form::span),
    ]
}

/// A plan's `deadline`.
pub(super) const DEADLINE: ObjectSpec = ObjectSpec {
    what: "a deadline",
    fields: &[
        field("in", "So long after the submission.", form::span),
        field("at", "At this time (RFC 3339).", form::time),
        field("then", "What happens if its end is not decided by then.", form::deadline_then),
    ],
    required: &["then"],
    later: &[],
};

/// A step's `on_failure` as an object.
pub(super) const REDO: ObjectSpec = ObjectSpec {
    what: "a redo",
    fields: &[
        field("redo", "The upstream step where the new round begins.", form::name),
        field("max", "How many rounds may be opened.", form::attempts),
    ],
    required: &["redo", "max"],
    later: &[],
};

/// The `with` of a timer.
pub(super) const TIMER: ObjectSpec = ObjectSpec {
    what: "a timer's `with`",
    fields: &[
        field("for", "Waits so long, from when the step is ready.", form::span_or_template),
        field("until", "Waits until this time (RFC 3339).", form::time_or_template),
    ],
    required: &[],
    later: &[],
};

/// The `with` of a step that runs tasks.
pub(super) const TASK: ObjectSpec = ObjectSpec {
    what: "the `with` of tasks",
    fields: &[
        field("plan", "What each task runs: a plan.", form::child_plan),
        field(
            "each",
            "A list: one task runs for each of its items, which its templates read as `each.value` \
             and `each.index`. Without it, one task runs.",
            form::list_or_template,
        ),
        field(
            "input",
            "What each task has as its `input`, besides what its plan gives; may hold templates.",
            form::any_object,
        ),
    ],
    required: &["plan"],
    later: &[],
};

/// What all who are asked are told, and who that is.
const BY: FieldSpec =
    field("by", "Who may answer; by default the task's approvers.", form::principal_or_list);
const OWNER: FieldSpec = field("owner", "False if the task's owner may not answer.", form::boolean);
const UNATTENDED: FieldSpec =
    field("unattended", "True if `standfast run --yes` may approve it.", form::boolean);
const REMIND: FieldSpec =
    field("remind", "How often whoever is asked is reminded; by default never.", form::span);
const EXPIRES: FieldSpec =
    field("expires", "How long it waits; by default until somebody answers.", form::span);
const ON_EXPIRY: FieldSpec =
    field("on_expiry", "What happens then; by default `fail`.", form::on_expiry);
const SAYS: FieldSpec = field(
    "says",
    "What is asked, in plain words; by default what the effect says. All these texts may hold \
     templates, `${{ }}`.",
    form::card_text,
);
const SCOPE: FieldSpec = field("scope", "What exactly it touches.", form::card_text);
const EVIDENCE: FieldSpec =
    field("evidence", "What speaks for it: artifacts, links, texts.", form::card_texts);
const UNCERTAIN: FieldSpec = field("uncertain", "What is not known.", form::card_text);
const CONSEQUENCE: FieldSpec = field("consequences", "What may follow.", form::consequences);
const QUORUM_OF_PEOPLE: FieldSpec =
    field("quorum", "How many must approve; by default 1.", form::quorum_of_people);

/// A step's `approval`.
pub(super) const APPROVAL: ObjectSpec = ObjectSpec {
    what: "an approval",
    fields: &[
        BY,
        QUORUM_OF_PEOPLE,
        OWNER,
        UNATTENDED,
        REMIND,
        EXPIRES,
        ON_EXPIRY,
        SAYS,
        SCOPE,
        EVIDENCE,
        UNCERTAIN,
        CONSEQUENCE,
    ],
    required: &[],
    later: &[],
};

/// The `with` of a step that is an approval.
pub(super) const APPROVAL_STEP: ObjectSpec = ObjectSpec {
    what: "an approval",
    fields: &[
        BY,
        QUORUM_OF_PEOPLE,
        OWNER,
        UNATTENDED,
        REMIND,
        EXPIRES,
        ON_EXPIRY,
        SAYS,
        SCOPE,
        EVIDENCE,
        UNCERTAIN,
        CONSEQUENCE,
        field(
            "input",
            "What is approved: an object. It is the step's output, as changed by who approved it.",
            form::any_object,
        ),
    ],
    required: &["says"],
    later: &[],
};

/// The `with` of a step that asks for input.
pub(super) const INPUT_STEP: ObjectSpec = ObjectSpec {
    what: "a question",
    fields: &[
        BY,
        OWNER,
        REMIND,
        EXPIRES,
        ON_EXPIRY,
        SAYS,
        SCOPE,
        EVIDENCE,
        UNCERTAIN,
        CONSEQUENCE,
        field("schema", "The JSON Schema of the answer; by default any JSON.", form::any_object),
        field("suggested", "An answer that may be taken as it is.", form::anything),
    ],
    required: &["says"],
    later: &[],
};

/// The `with` of a step that waits for a signal.
pub(super) const SIGNAL_STEP: ObjectSpec = ObjectSpec {
    what: "a signal",
    fields: &[
        field("name", "Its name.", form::name),
        field(
            "key",
            "What it is about, such as an order's number; may hold templates.",
            form::text,
        ),
        field(
            "by",
            "Who may send it; by default the task's owner and operators.",
            form::principal_or_list,
        ),
        REMIND,
        EXPIRES,
        ON_EXPIRY,
        SAYS,
    ],
    required: &["name"],
    later: &[],
};

/// What an approval may lead to.
pub(super) const CONSEQUENCES: ObjectSpec = ObjectSpec {
    what: "consequences",
    fields: &[
        field("money", "What it costs, or may.", form::card_text),
        field("data", "What becomes of data.", form::card_text),
        field("reputation", "What others will think.", form::card_text),
    ],
    required: &[],
    later: &[],
};

/// An `on_expiry` as an object.
pub(super) const ESCALATION: ObjectSpec = ObjectSpec {
    what: "an escalation",
    fields: &[field("escalate", "Who is asked next, for as long again.", form::principal)],
    required: &["escalate"],
    later: &[],
};

/// A step's `join` as an object.
pub(super) const QUORUM: ObjectSpec = ObjectSpec {
    what: "a join",
    fields: &[field("quorum", "So many must complete.", form::children)],
    required: &["quorum"],
    later: &[],
};

/// A step's `effect`.
pub(super) const EFFECT: ObjectSpec = ObjectSpec {
    what: "an effect",
    fields: &[
        field(
            "class",
            "What may be done when nobody knows whether it has happened: run again (`none`), send \
             the same again (`idempotent`), ask (`checkable`), or nothing without a person \
             (`irreversible`).",
            form::effect_class,
        ),
        field("target", "Whom or what it touches.", form::short_text),
        field("says", "What it does, in plain words.", form::short_text),
        field("check", "How to find out whether it has happened.", form::check),
    ],
    required: &["class"],
    later: &[],
};

/// The `check` of a checkable effect.
pub(super) const CHECK: ObjectSpec = ObjectSpec {
    what: "a check",
    fields: &[
        field("uses", "The handler that asks, `exec` or `http`.", form::name),
        field("with", "Its input; texts may hold templates, `${{ }}`.", form::any_object),
    ],
    required: &["uses", "with"],
    later: &[],
};

/// A step's `undo`.
pub(super) const UNDO: ObjectSpec = ObjectSpec {
    what: "an undo",
    fields: &[
        field("uses", "The handler that undoes an effect of the step.", form::handler),
        field("queue", "Where it waits for a worker; by default where its step does.", form::name),
        field(
            "with",
            "Its input; templates may name the step itself, those upstream of it, and `effect`: \
             `effect.receipt`, `effect.key`, `effect.name`, `effect.generation`.",
            form::any_object,
        ),
        field("timeout", "How long it may take, within the 10 minutes of a stop.", form::timeout),
        field(
            "retry",
            "How often and when it is tried again; at most 3 attempts.",
            form::retry_undo,
        ),
        field("effect", "What it changes outside, and what may be repeated.", form::effect),
    ],
    required: &["uses", "with"],
    later: &[],
};

/// An undo's `retry`.
pub(super) const RETRY_UNDO: ObjectSpec =
    ObjectSpec { what: RETRY.what, fields: &retry(form::attempts_undo), required: &[], later: &[] };

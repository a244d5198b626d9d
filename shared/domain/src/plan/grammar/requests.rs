//! The fields of approvals, input requests and signals.

use super::{FieldSpec, ObjectSpec, field, form};

const BY: FieldSpec = field(
    "by",
    "Who can answer: principals or `end_user`. Defaults to the task's approvers.",
    form::principals,
);
const OWNER: FieldSpec =
    field("owner", "Set to `false` to prevent the task's owner from answering.", form::boolean);
const UNATTENDED: FieldSpec =
    field("unattended", "Allows `standfast run --yes` to approve the step.", form::boolean);
const REMIND: FieldSpec =
    field("remind", "The interval between reminders. By default none are sent.", form::span);
const EXPIRES: FieldSpec =
    field("expires", "How long to wait for an answer. Unlimited by default.", form::span);
const ON_EXPIRY: FieldSpec =
    field("on_expiry", "The action when the request expires. Defaults to `fail`.", form::on_expiry);
const SAYS: FieldSpec = field(
    "says",
    "The request to display. Defaults to the effect's `says`. This and the other descriptive \
     fields may contain `${{ }}` templates.",
    form::description_text,
);
const SCOPE: FieldSpec = field("scope", "The resources that are affected.", form::description_text);
const EVIDENCE: FieldSpec =
    field("evidence", "Supporting artifacts, links or notes.", form::description_texts);
const UNCERTAIN: FieldSpec =
    field("uncertain", "Open questions and risks.", form::description_text);
const CONSEQUENCE: FieldSpec =
    field("consequences", "The possible consequences of approving.", form::consequences);
const APPROVER_QUORUM: FieldSpec =
    field("quorum", "The number of approvals required. Defaults to 1.", form::approver_quorum);

/// A step's `approval`.
pub(in crate::plan) const APPROVAL: ObjectSpec = ObjectSpec {
    what: "an approval",
    fields: &[
        BY,
        APPROVER_QUORUM,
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
            "if",
            "A CEL condition on the step's input, `args`. If it is false, the step needs no \
             approval.",
            form::expression,
        ),
    ],
    required: &[],
};

/// The `with` of an `approval` step.
pub(in crate::plan) const APPROVAL_STEP: ObjectSpec = ObjectSpec {
    what: "an approval",
    fields: &[
        BY,
        APPROVER_QUORUM,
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
            "The object to approve. It becomes the step's output, with any changes by the \
             approver.",
            form::any_object,
        ),
    ],
    required: &["says"],
};

/// The `with` of an `input` step.
pub(in crate::plan) const INPUT_STEP: ObjectSpec = ObjectSpec {
    what: "an input request",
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
        field(
            "schema",
            "The JSON Schema of the answer. By default any JSON is accepted.",
            form::any_object,
        ),
        field("suggested", "A suggested answer.", form::anything),
    ],
    required: &["says"],
};

/// The `with` of a `signal` step.
pub(in crate::plan) const SIGNAL_STEP: ObjectSpec = ObjectSpec {
    what: "a signal",
    fields: &[
        field("name", "The signal's name.", form::name),
        field(
            "key",
            "A correlation key, such as an order number. May contain templates.",
            form::text,
        ),
        field(
            "by",
            "Principals who can send the signal. Defaults to the task's owner and operators.",
            form::principals,
        ),
        REMIND,
        EXPIRES,
        ON_EXPIRY,
        SAYS,
    ],
    required: &["name"],
};

/// The `consequences` of an approval request or input request.
pub(in crate::plan) const CONSEQUENCES: ObjectSpec = ObjectSpec {
    what: "consequences",
    fields: &[
        field("money", "The financial impact.", form::description_text),
        field("data", "The impact on data.", form::description_text),
        field("reputation", "The impact on reputation.", form::description_text),
    ],
    required: &[],
};

/// An `on_expiry` as an object.
pub(in crate::plan) const ESCALATION: ObjectSpec = ObjectSpec {
    what: "an escalation",
    fields: &[field(
        "escalate",
        "The principal to ask next, with the same time limit.",
        form::principal,
    )],
    required: &["escalate"],
};

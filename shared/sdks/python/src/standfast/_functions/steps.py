"""Builds the steps that calls of handlers and tasks add."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .._client.plans import check_options, expand_step
from .._codec import encode
from ..errors import UsageError
from ..types import Json, StepOptions
from ..types._options import ANNOUNCED_OPTIONS
from .calls import Call
from .values import call_encoding, start_encoding

NO_EFFECT: Json = {"effect": {"class": "none"}}
"""For a step that only asks for an approval, and so is safe to repeat."""


def step_fields(options: Mapping[str, Any]) -> Json:
    """Converts `StepOptions` to the fields of a step."""
    if "cleanup" in options:
        raise TypeError(
            "`cleanup` is part of a step's definition, because workers announce it; "
            "use @app.step(cleanup=True)"
        )
    check_options(options, StepOptions)
    fields = expand_step(options)
    check_flag("interruptible", fields.pop("interruptible", False))
    _check_editable(fields.pop("editable", ()))
    if fields.pop("raise_on_failure", False):
        fields["on_failure"] = "continue"
    if "once" in fields:
        fields.setdefault("effect", {"class": "irreversible"})
    if "undo" in fields:
        if "effect" not in fields:
            raise TypeError('a step with `undo` needs an `effect`, such as effect="idempotent"')
        if not hasattr(fields["undo"], "_as_undo"):
            raise TypeError("`undo` must be a function decorated with @app.step")
        fields["undo"] = fields["undo"]._as_undo()
    encoded: Json = encode(fields, "options")
    return encoded


def check_flag(name: str, value: object) -> None:
    if not isinstance(value, bool):
        raise TypeError(f"`{name}` must be True or False, not {value!r:.80}")


def _check_editable(names: object) -> None:
    if not isinstance(names, (list, tuple)) or not all(isinstance(it, str) for it in names):
        raise TypeError(f'`editable` must be a list such as ["prompt"], not {names!r:.80}')


def check_cleanup(name: str, fields: Json) -> None:
    """Rejects the options that cannot apply after a task has ended."""
    if needs_approval(fields):
        raise TypeError(f"cleanup step {name} cannot have an `approval`: it runs unattended")
    if "undo" in fields:
        raise TypeError(f"cleanup step {name} cannot have an `undo`: it runs after the undo steps")


def step_defaults(fields: Json) -> Json:
    """Returns the fields of a step that its worker announces."""
    announced = (*ANNOUNCED_OPTIONS, "queue")
    return {k: v for k, v in fields.items() if k in announced and v is not False}


def needs_approval(fields: Json) -> bool:
    return fields.get("approval", False) is not False


def effect_of(fields: Json) -> str:
    """Returns the effect's class. An approved step runs once, unless it declares another."""
    return str(
        fields.get("effect", {}).get("class", "irreversible" if needs_approval(fields) else "none")
    )


def refuse_approval(options: Mapping[str, Any], subject: str, rewrite: str) -> None:
    """Also refuses `approval=False`, so that `approval=cents > 500` fails on its first run."""
    if options.get("approval") is not None:
        raise UsageError(
            f"{subject} cannot have an `approval`, because an approval covers only stored "
            f"arguments; {rewrite}"
        )


def guards(fields: Json) -> list[str]:
    """Returns the options that protect something only if the server sees the call."""
    names = ("approval", "once", "effect", "concurrency", "rate")
    return [name for name in names if fields.get(name, False) not in (False, {"class": "none"})]


def remote_option(fields: Json) -> str | None:
    """Returns an option that an inline call cannot have, if there is any."""
    return next((name for name in ("queue", "concurrency", "rate") if name in fields), None)


def ignored_options(detached: bool) -> tuple[str, ...]:
    """Returns the options that do not apply to a task which another task starts."""
    return ("fairness",) if detached else ("fairness", "debounce", "start")


def child_call(
    name: str, fields: Json, args: Json, convert: Callable[[Any], Any], *, detached: bool = False
) -> Call:
    """`convert` receives the child's output, or its ID if it is detached."""

    def result(output: Json) -> Any:
        child = output["results"][0]
        return convert(child["task"] if detached else child.get("output"))

    fields = {k: v for k, v in fields.items() if k not in ignored_options(detached)}
    plan = {"function": name, "wait_for_handlers": True, **fields}
    plan |= start_encoding(args) if detached else call_encoding()
    if not detached:
        plan.pop("retention", None)  # A child task is kept as long as its parent.
    join = "none" if detached else "all"
    step = {"uses": "task", "join": join, "with": {"plan": plan}, "args": {"input": args}}
    return Call(name, f"task:{name}", args, step, result)

"""Turns a graph's interrupts into input requests and approvals."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

from langgraph.types import Command, GraphOutput, Interrupt, StateSnapshot

from .._agents.covers import Covers
from .._agents.failures import REFUSALS, Declined
from .._agents.runs import FRAMEWORK, _handler_name, inline
from .._codec.markers import mark
from .._functions.calls import Call
from .._functions.context import execution_for
from .._functions.steps import NO_EFFECT
from ..types import Json
from ._extras import split_extras
from ._journal import Journal
from ._reviews import note_approval, proposals_for
from ._values import shown

TEXT_BYTES_MAX = 1 << 10
EVIDENCE_MAX = 20
"""The server's limits."""


def interrupts_of(output: Any) -> Any:
    if isinstance(output, GraphOutput):
        return output.interrupts
    return output.get("__interrupt__", ()) if isinstance(output, dict) else ()


def in_node_order(output: Any, nodes: Any) -> Any:
    """LangGraph lists interrupts as they happen, and a replay must not pair them differently.

    This is the order in which it starts nodes: each `Send` by number, and then the rest by name.
    """
    nodes = sorted(nodes, key=lambda node: (isinstance(node.path[1], str), node.path[1]))
    ranks = {it.id: rank for rank, node in enumerate(nodes) for it in node.interrupts}
    ordered = sorted(
        interrupts_of(output), key=lambda it: (ranks.get(it.id, 0), _text(shown(it.value)), it.id)
    )
    if isinstance(output, GraphOutput):
        return dataclasses.replace(output, interrupts=tuple(ordered))
    return {**output, "__interrupt__": ordered}


async def resumption(state: StateSnapshot) -> Command[Any] | None:
    """Returns the input with which a paused graph continues."""
    if not state.interrupts:  # `interrupt_before` or `interrupt_after`
        question = f"Continue with {', '.join(state.next)}?"
        await _approve(FRAMEWORK, question, shown(state.values), None, may_edit=False)
        return None
    answers = await asyncio.gather(*map(_answer, state.interrupts))
    return Command(resume={it.id: said for it, said in zip(state.interrupts, answers, strict=True)})


async def _answer(interrupt: Interrupt[Any]) -> Any:
    schema = interrupt.response_schema
    match asked := shown(interrupt.value):
        case {"action_requests": [*actions], "review_configs": [*configs]}:
            allowed = [it["allowed_decisions"] for it in configs]
            return {"decisions": await asyncio.gather(*map(_review, actions, allowed))}
        case {"type": "tool_approval", "name": _, "args": _}:
            return await _review(asked, re.findall(r'"const": "(\w+)"', json.dumps(schema)))
    return await _ask(asked if isinstance(asked, str) and asked.strip() else _text(asked), schema)


async def _review(action: Json, allowed: list[str]) -> Json:
    """Returns the decision on one tool call of `HumanInTheLoopMiddleware`."""
    name, args, question = action["name"], action["args"], action.get("description") or ""
    if not {"approve", "edit"} & {*allowed}:
        message = await _ask(f"{question}\n\n{_text(args)}", {"type": "string"})
        return {"type": "respond" if "respond" in allowed else "reject", "message": message}
    uses, proposals = _handler_name(name), proposals_for(name, args)
    covers = proposals[-1].covers(args) if proposals else None
    try:
        approved, values = await _approve(uses, question, args, covers, may_edit="edit" in allowed)
    except REFUSALS as error:
        if "reject" not in allowed:
            raise
        note = getattr(error, "note", None)
        return {"type": "reject", **({"message": note} if note else {})}
    note_approval(name, approved, proposals, values)
    if approved == args and "approve" in allowed:
        return {"type": "approve"}
    return {"type": "edit", "edited_action": {"name": name, "args": approved}}


async def _approve(
    uses: str, question: str, args: Any, covers: Covers | None, *, may_edit: bool
) -> tuple[Any, str]:
    """Returns the approved arguments, and the digest of the approved values."""

    async def body(approved: Any) -> Any:
        if approved != args and not may_edit:
            raise Declined("this request cannot be edited; retry it, and approve or reject it")
        output = approved if may_edit else None
        return mark(output, {"run": {"covers": covers.digest}}) if covers else output

    # An approval's text is a template, and this one has the model's words in it.
    says = next(_pieces(question.replace("${{", "$ {{")), uses)
    slot = await Journal.current().slot(f"{uses}.review", request=_text(args))
    call = inline(uses, ["review", args], args, {"approval": {"says": says}, **NO_EFFECT})
    call.fields["covers"] = {}
    if covers:
        covers.attach(execution_for(uses), call)
    approved, extras = split_extras(await slot.step(call, body))
    return approved if may_edit else args, extras.get("covers", "")


def _text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True)


def _pieces(text: str) -> Iterator[str]:
    while text := text.lstrip():
        piece = text.encode(errors="replace")[:TEXT_BYTES_MAX].decode(errors="ignore")
        text = text[len(piece) :]
        yield piece


async def _ask(question: str, schema: Any, **args: Any) -> Any:
    """A long question continues in the evidence, and is complete in the schema's description."""
    says, *rest = itertools.islice(_pieces(question), 1 + EVIDENCE_MAX)
    schema = {**(schema or {}), **({"description": question} if rest else {})}
    fields = {"says": says, **({"evidence": rest} if rest else {})}
    step = {"uses": "input", "with": fields, "args": {"schema": schema, **args}}
    slot = await Journal.current().slot("input", request=question)
    return await slot.make(Call("input", "input", question, step, lambda answer: answer))

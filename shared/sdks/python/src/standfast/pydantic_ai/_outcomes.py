"""Stores the outcome of a tool call: its result, and its other changes to the run.

The step's output is the tool's return value, which is what `undo` and operators see. Everything
else is in the codec's marker.
"""

from __future__ import annotations

import contextlib
import copy
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from pydantic import ValidationError
from pydantic_ai import RunContext, RunUsage, ToolReturn
from pydantic_ai.durable_exec import JSON_CODEC, ResultCodec

from .._agents.results import pack_result, split_details, unpack_result, with_details
from .._codec import dumps
from .._codec.markers import has_markers
from ..errors import CodecError, UsageError
from ..types import Json

OUTCOME_FIELD = "$pydantic_ai"
"""The only field of an output that is not a result, such as a request to retry."""

_FRAMEWORK_KIND = re.compile(rb'"kind": ?"(tool-return|binary|\w+-url|uploaded-file)"')
_RETURNED: Json = {"kind": "tool_return", "result": None}


class RunChanges:
    """Passes tools a copy of the run's usage, and notes what sub-agents add to it.

    Parallel tools share the copy, so that usage limits apply to all of them together.
    """

    def __init__(self) -> None:
        self._running = 0
        self._usage = self._noted = RunUsage()

    @contextlib.contextmanager
    def watch(self, ctx: RunContext[Any], notes: Json) -> Iterator[RunContext[Any]]:
        if not self._running:
            self._usage, self._noted = copy.deepcopy(ctx.usage), copy.deepcopy(ctx.usage)
        messages, metadata = list(ctx.messages), {} if ctx.metadata is None else ctx.metadata
        before = {key: repr(value) for key, value in metadata.items()}
        own = replace(ctx, usage=self._usage, messages=list(messages))
        self._running += 1
        try:
            yield own
        finally:
            self._running -= 1
        if own.messages != messages:
            raise UsageError(
                f"tool {ctx.tool_name} changed `ctx.messages`, which a restart would lose; use "
                "`ctx.enqueue` or a history processor, or give the tool `durable=False`"
            )
        if (added := self._usage - self._noted).has_values():
            notes["usage"] = {k: v for k, v in JSON_CODEC.dump(RunUsage, added).items() if v}
            self._noted += added
        changed = {key: it for key, it in metadata.items() if before.get(key) != repr(it)}
        if (removed := [key for key in before if key not in metadata]) or changed:
            notes["metadata"] = [pack_result(changed), removed]


def noting_invalid_inputs(tool: Any, notes: Json) -> Any:
    """Pydantic AI reduces the inputs in a tool's own `ValidationError` to JSON."""

    async def call(*args: Any) -> Any:
        try:
            return await tool.call_func(*args)
        except ValidationError as error:
            with contextlib.suppress(CodecError):
                notes["invalid"] = pack_result([it["input"] for it in error.errors()])
            raise

    return replace(tool, call_func=call)


def store(outcome: Any, codec: ResultCodec[Any], notes: Json) -> Any:
    try:
        output = _store_result(outcome, codec, notes)
    except CodecError:  # The model still receives the same JSON.
        output = {OUTCOME_FIELD: codec.dump(outcome)}
    return with_details(output, notes, lasting=("usage", "metadata"))


def _store_result(outcome: Any, codec: ResultCodec[Any], notes: Json) -> Any:
    if outcome.kind not in ("tool_return", "tool_content_result"):
        if metadata := getattr(outcome, "metadata", None):
            notes["call_metadata"] = pack_result(metadata)
        return {OUTCOME_FIELD: codec.dump(outcome)}
    value = outcome.result
    if isinstance(value, ToolReturn):
        notes["tool_return"] = pack_result({**vars(value), "return_value": None})
        value = value.return_value
    output = pack_result(value)
    envelope = codec.dump(replace(outcome, result=None))
    if envelope != _RETURNED or _is_wrapped(output) or _is_ambiguous(output):
        notes["outcome"] = envelope
    return output


def load(output: Any, codec: ResultCodec[Any], ctx: RunContext[Any]) -> Any:
    """Returns the outcome, after applying its changes to the run."""
    body, notes = split_details(output)
    apply_notes(notes, ctx)
    if _is_wrapped(body) and "outcome" not in notes:
        outcome = codec.load(body[OUTCOME_FIELD])
        if "call_metadata" in notes:
            outcome.metadata = unpack_result(notes["call_metadata"])
        if "invalid" in notes and outcome.kind == "validation_error":
            for error, given in zip(outcome.errors, unpack_result(notes["invalid"]), strict=False):
                error.input = given
        return outcome
    if "outcome" not in notes and _is_ambiguous(body):
        return codec.load({**_RETURNED, "result": body, "content_file_digests": []})
    value = unpack_result(body)
    outcome = codec.load(notes.get("outcome", _RETURNED))
    if "tool_return" in notes:
        value = ToolReturn(**{**unpack_result(notes["tool_return"]), "return_value": value})
    return replace(outcome, result=value)


def returning(value: Any, codec: ResultCodec[Any]) -> Any:
    return replace(codec.load(_RETURNED), result=value)


def apply_notes(notes: Json, ctx: RunContext[Any]) -> None:
    if "usage" in notes:
        ctx.usage.incr(JSON_CODEC.load(RunUsage, notes["usage"]))
    if "metadata" in notes and ctx.metadata is not None:
        changed, removed = notes["metadata"]
        ctx.metadata.update(unpack_result(changed))
        for key in removed:
            ctx.metadata.pop(key, None)


def _is_ambiguous(output: Any) -> bool:
    """Earlier releases stored a `ToolReturn` or a file as plain JSON, with only its `kind`."""
    return not has_markers(output) and bool(_FRAMEWORK_KIND.search(dumps(output)))


def _is_wrapped(output: Any) -> bool:
    return isinstance(output, dict) and OUTCOME_FIELD in output

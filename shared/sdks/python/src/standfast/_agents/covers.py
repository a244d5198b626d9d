"""What a tool's approval and effect cover besides its arguments: its defaults and its context.

An approved tool runs on the copy of the context that was sent to the server, so other code cannot
change what it reads. Its own changes are written back.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any

from .._codec import dumps
from .._codec.cards import Card, shortened
from .._codec.encoding import Invalid
from .._codec.frames import is_tabular
from .._functions.calls import Call
from .._functions.execution import Execution
from .._functions.identity import canonical, digest
from .._functions.steps import needs_approval
from .._own_data.log import revert_attempt
from .._own_data.objects import Writer
from .._own_data.snapshots import NUMBERS, Snapshot
from .._own_data.variables import task_variable
from .._worker.state import current
from ..errors import CodecError, UsageError
from ..types import Json

PARAMETERS_BYTES_MAX = 24 << 10
"""A larger schema is left out, and the tool's own validation rejects an approver's mistake."""


class _ContextCard(Card):
    def _compound(self, value: Any) -> Any:
        if not is_tabular(value):
            return super()._compound(value)
        try:
            return f"a {type(value).__name__} ({digest(dumps(Writer().write(value)))})"
        except CodecError as error:
            raise Invalid(str(error)) from None


@dataclasses.dataclass
class Covers:
    """The `covers` of one call."""

    #: The tool's name, for errors.
    name: str
    #: The objects that the framework passes to the tool, by the names that the card shows.
    context: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    #: The JSON Schema of the arguments, and the arguments that the model has sent.
    schema: Mapping[str, Any] | None = None
    args: Any = None
    #: The step's input, if the framework has converted the arguments.
    stored_args: Any = None
    #: The application's functions that the call runs.
    functions: Sequence[Any] = ()
    #: The objects that `args` stands for, and whether they still equal it.
    given: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    is_stored: Callable[[], bool] = lambda: True
    _copy: Copy | None = None

    def attach(self, execution: Execution, call: Call, reviewed: str | None = None) -> None:
        """`reviewed` is the digest that an earlier step has had approved."""

        def refresh() -> None:
            revert_attempt(execution, call.id)
            call.fields.pop("covers", None)
            try:
                call.fields["covers"] = self._message(execution)
            except UsageError:
                if needs_approval(call.step) or reviewed is not None:
                    raise
                return  # As for a closure, the server holds an effect that it cannot compare.
            if reviewed not in (None, self.digest) and not needs_approval(call.step):
                says = f"{call.name} uses values that its earlier approval did not show"
                call.step["approval"] = {"says": says}

        call.refresh = refresh

    def _message(self, execution: Execution) -> Json:
        if variable := task_variable(execution, self.functions):
            raise UsageError(
                f"tool {self.name} uses `{variable}` of its task, which an approval cannot store; "
                "define the tool outside the task, and pass the value in the run's context"
            )
        self._copy = None
        covers = {"context": self.taken().shown, "defaults": self._defaults()}
        stored = self.args if self.stored_args is None else self.stored_args
        if self.schema and stored.keys() <= self.schema.get("properties", {}).keys():
            # An approver can omit what the model has omitted.
            required = [it for it in self.schema.get("required", ()) if it in stored]
            if len(dumps(schema := {**self.schema, "required": required})) <= PARAMETERS_BYTES_MAX:
                covers["parameters"] = schema
        return {name: it for name, it in covers.items() if it}

    def _defaults(self) -> Json:
        schema = self.schema or {}
        return shortened(dict(_omitted(schema, self.args, "", schema)))

    def taken(self) -> Copy:
        """Returns the copy that was last sent, or else a new one."""
        try:
            if self._copy is None:
                stored = self.given if self.is_stored() else {}
                self._copy = Copy({**self.context, **self.given}, unshown=stored.keys())
        except Invalid as error:
            raise UsageError(
                f"an approval of {self.name} cannot store `{error.path.lstrip('.')}`: {error}. "
                "If it holds no data of the request, keep it at module level, or declare its field "
                'with `field(metadata={"exclude": True})` or Pydantic\'s `Field(exclude=True)`'
            ) from None
        return self._copy

    @property
    def digest(self) -> str:
        """Empty if the arguments are all that there is to cover."""
        covered = [self.taken().shown, self._defaults()]
        return digest(canonical("", covered)) if any(covered) else ""

    def for_attempt(self, *, is_approved: bool) -> Copy | None:
        """Returns the copy to run on. The claim says whether a lease has required an approval."""
        is_approved = is_approved or bool(getattr(current.get(), "claim", {}).get("approved"))
        return self._copy if is_approved else None


class Copy:
    """A copy of a context's data. It shares connections, secrets and excluded fields."""

    def __init__(self, context: Mapping[str, Any], unshown: Container[str]) -> None:
        given = {name: it for name, it in context.items() if it is not None}
        (card := _ContextCard()).describe(given)
        shared = {key: it for key, it in card.held.items() if key not in card.entered}
        self._copies: dict[int, Any] = dict(shared)
        self._roots = copy.deepcopy(given, self._copies)
        # `deepcopy` keeps the originals in this entry of its memo.
        self._originals = {id(self._copies[id(it)]): it for it in self._copies[id(self._copies)]}
        self._shared = shared.keys()
        self._before = self._look()
        shown = {name: it for name, it in self._roots.items() if name not in unshown}
        #: What the approver sees. It is read from the copy, because a thread may change the rest.
        self.shown = shortened(dict(_fields(_ContextCard().describe(shown))))

    def _look(self) -> Snapshot:
        return Snapshot({"": self._roots}, self._shared)

    def of(self, original: Any) -> Any:
        return self._copies.get(id(original), original)

    def write_back(self) -> None:
        """Applies the changes to the copy since the last call to the originals."""
        before, self._before = self._before, self._look()
        for edit in list(before.edits_to(self._before)):
            if (target := self._originals.get(id(edit.target))) is None:
                continue  # The tool has created it, so the original holds the same object.
            is_list = edit.kind == "index"
            new: Any = [*map(self._original, edit.new)] if is_list else self._original(edit.new)
            own = dataclasses.replace(edit, target=target, new=new)
            if not is_list and type(edit.old) is type(new) is type(now := own.current()):
                if type(new) in NUMBERS and now != edit.old:  # Other code has counted too.
                    own.new = now + new - edit.old
            own.apply()

    def _original(self, value: Any) -> Any:
        return self._originals.get(id(value), value)


@contextlib.contextmanager
def running_on(own: Copy | None, holder: Any, *names: str) -> Iterator[None]:
    """Replaces attributes of the framework's context for one call with their copies."""
    originals = {name: getattr(holder, name) for name in names} if own else {}
    for name, original in originals.items():
        assert own
        setattr(holder, name, own.of(original))
    try:
        yield
    finally:
        for name, original in originals.items():
            setattr(holder, name, original)
        if own:
            own.write_back()


def _fields(context: Json) -> Iterator[tuple[str, Any]]:
    """Puts each field of an object on its own line, so that a long one hides no other."""
    for name, data in context.items():
        if isinstance(data, dict):
            yield from ((f"{name}.{field}", it) for field, it in data.items())
        else:
            yield name, data


def _omitted(schema: Any, value: Any, path: str, root: Any) -> Iterator[tuple[str, Any]]:
    """Yields the path and the default of each property that `value` omits."""
    if not isinstance(schema, Mapping) or not isinstance(value, (dict, list)):
        return
    if str(reference := schema.get("$ref")).startswith("#/$defs/"):
        schema = root.get("$defs", {}).get(str(reference).rpartition("/")[2], {})
    for keyword in ("anyOf", "oneOf", "allOf"):
        for option in schema.get(keyword, ()):
            yield from _omitted(option, value, path, root)
    if isinstance(value, list):
        for item in value:
            yield from _omitted(schema.get("items"), item, path, root)
        return
    properties = schema.get("properties", {})
    for name, field in properties.items():
        if name not in value and isinstance(field, Mapping) and "default" in field:
            yield path + name, field["default"]
    for name, item in value.items():
        inner = properties.get(name, schema.get("additionalProperties"))
        yield from _omitted(inner, item, f"{path}{name}.", root)

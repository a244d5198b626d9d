"""The calling conventions of steps, inline steps and tasks."""

from __future__ import annotations

import contextvars
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, cast

from .._client.continuations import CONTINUED_AS, successor
from .._codec import Channel, decode, encode, json_schema, pack
from .._codec.field_defaults import field_defaults
from .._codec.identity import identity_of
from .._codec.markers import MARKER
from .._codec.packing import Packer
from .._codec.typescript import without_types
from .._handlers import Handler
from .._sensitive import Fields
from .._worker.state import AttemptState, current
from ..errors import Permanent, UsageError
from ..types import Json
from .defaults import default_arguments
from .driver import Driver, Host
from .execution import Execution
from .task_middleware import around_task
from .threads import Branch
from .values import Arguments, channel_here, input_channel, output_channel
from .versions import Since


class StepHandler(Handler):
    """A function whose input is an object with one field per parameter."""

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        self._input, self._attempt, self.takes_attempt = None, None, False
        self.signature = inspect.Signature(parameters)
        self._is_positional = all(p.kind is p.POSITIONAL_OR_KEYWORD for p in parameters)
        self._rest = next((p.name for p in parameters if p.kind is p.VAR_KEYWORD), "")
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self.name} is a generator; return a list instead")
        for parameter in parameters:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.POSITIONAL_ONLY):
                raise TypeError(
                    f"parameter `{parameter.name}` of {self.name} must accept a keyword, "
                    "because arguments are stored by name"
                )

    @functools.cached_property
    def _types(self) -> dict[str, Any]:
        parameters = self.signature.parameters.values()
        marked = {p.name for p in self.injected}
        return {p.name: self._resolve(p.annotation) for p in parameters if p.name not in marked}

    def _type(self, name: str) -> Any:
        return self._types.get(name, self._types.get(self._rest, Any))

    def checked(self, options: Mapping[str, Any], others: Iterable[Handler] = ()) -> Json:
        """Validates `sensitive`. A task's names may belong to the `others` that it calls."""
        if not options.get("sensitive"):
            return dict(options)
        fields = Fields.of(self)
        for other in map(Fields.of, others):
            fields.names |= other.names
            fields.aliases = other.aliases | fields.aliases
        has_calls = self.defaults is not None
        names = fields.checked(self.name, options["sensitive"], has_calls=has_calls)
        return {**options, "sensitive": names}

    @functools.cached_property
    def announced_step(self) -> Json:
        return (self.step_defaults or {}) | self.announced_input()

    def announced_input(self) -> Json:
        """Returns the input's schema, and the defaults that an approval shows and covers.

        Those include the defaults of fields, which a stored argument lacks if a release adds them.
        """
        named = [p for p in self.signature.parameters.values() if p.name != self._rest]
        schema = {
            "properties": {p.name: self._schema(p) for p in named},
            "required": [p.name for p in named if p.default is p.empty],
            "additionalProperties": bool(self._rest),
        }
        fields = (it for name, kind in self._types.items() for it in field_defaults(kind, name))
        defaults = default_arguments(self.signature, fields)
        return {"parameters": schema, **({"defaults": defaults} if defaults else {})}

    def _schema(self, parameter: inspect.Parameter) -> Json:
        schema = json_schema(self._types.get(parameter.name, Any))
        if parameter.default is None and "null" not in schema.get("type", ["null"]):
            return {"type": [*schema["type"], "null"]}  # As in `limit: int = None`.
        return schema

    def arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Json:
        """Encodes a call. Defaults are omitted, so adding a parameter does not break replay."""
        try:
            named = self._named(args, kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        named.update(named.pop(self._rest, {}))
        channel, packed = channel_here(Channel.CALL), Arguments()
        packed.identity = {}
        for name, value in named.items():
            packed[name], packed.identity[name] = self._argument(name, value, channel)
        return packed

    def _named(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Avoids the slow `Signature.bind` for a call that passes every argument by position."""
        parameters = self.signature.parameters
        if self._is_positional and not kwargs and len(args) == len(parameters):
            return dict(zip(parameters, args, strict=True))
        return self.signature.bind(*args, **kwargs).arguments

    def _argument(self, name: str, value: Any, channel: Channel) -> tuple[Any, Any]:
        """Returns the JSON to store, and the JSON that the fingerprint covers."""
        # These never need a marker, and are passed while the annotations may still be undefined.
        annotation = Any if value is None or type(value) is str else self._type(name)
        packer = Packer(channel, f"{self.name}.{name}")
        data = packer.run(value, annotation)
        if packer.was_plain:
            return data, data
        identity = identity_of(value)
        return data, {MARKER: sorted(packer.choices), "": identity} if packer.choices else identity

    def keywords(self, value: Any) -> Json:
        """Decodes the result of `arguments`."""
        value = {} if value is None else value
        if type(value) is dict and "$types" in value:
            value = without_types(value)
        try:
            if type(value) is not dict or value.keys() != self.signature.parameters.keys():
                self.signature.bind(**value)
        except TypeError as error:
            names = ", ".join(self.signature.parameters)
            detail = f": {error}" if isinstance(value, dict) else ""
            raise Permanent(
                f"the input of {self.name}({names}) must be an object of its arguments{detail}"
            ) from None
        channel = input_channel(_claim())
        # A function of runtime version 1 sends no markers.
        may_guess = getattr(self.context and self.context.get(current), "runtime", 0) == 1
        is_step, parameters = self.defaults is None, self.signature.parameters
        unset = {name for name, it in parameters.items() if it.default is None}
        return {
            name: None
            if item is None and name in unset
            else decode(
                item, self._type(name), name, channel, may_guess=may_guess, may_be_edited=is_step
            )
            for name, item in value.items()
        }

    def output(self, value: Any, claim: Json) -> Any:
        return pack(value, self.output_type, "output", output_channel(claim))

    def result(self, output: Any) -> Any:
        # An operator may confirm an effect without a receipt.
        if output is None:
            return None
        return decode(output, self.output_type, "result", channel_here(Channel.CALL))

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        return functools.partial(self.function, **self.keywords(value))


class InlineHandler(Handler):
    """A closure, which sees the context variables of the code that created it."""

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        self._attempt, self.takes_attempt = None, False
        self.context = contextvars.copy_context()

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        return self.function

    def output(self, value: Any, claim: Json) -> Any:
        return encode(value, "output")


class ClosureHandler(InlineHandler):
    """The closure of `run_step`, whose result keeps its type."""

    def __init__(self, function: Callable[..., Any], name: str, result_type: Any) -> None:
        super().__init__(function, name)
        self._channel = channel_here(Channel.CALL)
        if getattr(current.get(), "runtime", 0) >= Since.CLOSURE_CHANGES:
            self.own_code = function
        if result_type:
            self.output_type = result_type

    def output(self, value: Any, claim: Json) -> Any:
        return pack(value, self.output_type, "output", self._channel)

    def result(self, output: Any) -> Any:
        return decode(output, self.output_type, "result", self._channel)


class TaskHandler(StepHandler):
    """A durable function. The worker invokes its driver, which runs the code."""

    defaults: Json
    is_pinned = False

    def __init__(self, function: Callable[..., Any], name: str | None, defaults: Json) -> None:
        super().__init__(function, name)
        self.defaults = defaults
        self._is_blocking = not (self.is_async or self.awaits_attempt)
        self.is_async = True

    def announced_options(self) -> Json:
        return self.defaults | self.announced_input()

    def output(self, value: Any, claim: Json) -> Any:
        return value  # `_main` has packed it.

    def pack_result(self, value: Any, name: str) -> Any:
        """Packs what the task returns or proposes. Call it in the task's own code."""
        return pack(value, self.output_type, name, output_channel(_claim()), owner=self.name)

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        state = current.get()
        if not hasattr(state, "sync"):
            raise UsageError(f"{self.name} is a task; test it with `standfast.testing.run_task`")
        cast(AttemptState, state).is_function = True
        driver = Driver(cast(Host, state), cast(AttemptState, state), self)
        return functools.partial(driver.run, functools.partial(self._main, value))

    async def _main(self, value: Any) -> Any:
        code = around_task(self, super().prepare(value, None), is_blocking=self._is_blocking)
        if self._is_blocking:
            branch = Branch(cast(Execution, current.get()))
            output = await branch.run(code, contextvars.copy_context())
        else:
            output = code()
        while inspect.isawaitable(output):
            output = await output
        output = self.pack_result(output, "output")
        if successor(output):
            raise UsageError(f"a task cannot return the reserved field `{CONTINUED_AS}`")
        return output


def _claim() -> Json:
    owner = current.get()
    return cast(Json, getattr(getattr(owner, "attempt", owner), "claim", {}))

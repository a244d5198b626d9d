"""Python values to JSON from which `decode` restores them."""

from __future__ import annotations

import contextlib
import dataclasses
from collections import abc, defaultdict, deque
from collections.abc import Iterator
from datetime import datetime, time
from enum import Enum
from functools import partial
from typing import Any, Literal, Union

from typing_extensions import is_typeddict

from ..errors import CodecError
from . import records
from .annotations import (
    PRIMITIVES,
    Shape,
    converts,
    entry_types,
    field_types,
    has_codec,
    is_collection,
    is_custom,
    is_named_tuple,
    is_opaque,
    is_open,
    is_pydantic,
    is_record,
    item_types,
    labelled_members,
    split,
)
from .classes import BUILT_IN_NAMES, as_stable, class_name, is_nameable, late_class
from .coded import is_coded, pack_coded, plain_value
from .comparison import has_same_fields, is_same, lost_private
from .decoding import FACTORIES, Decoder, concrete
from .encoding import (
    DEPTH_MAX,
    SECRET,
    Invalid,
    NotPlain,
    encode,
    is_secret,
    json_form,
    key_form,
    plain_copy,
    set_order,
    simplify,
)
from .frames import is_tabular
from .journals import is_old_journal
from .markers import MARKER, Channel, Marker, mark, unmark, with_type
from .matching import SEQUENCES, UNRELATED, accepts, rank
from .model_dumps import checked_dump, tidy_dump
from .registry import registered, remedy
from .scalars import SCALARS, zone_of

_FAILED: Any = object()
"""The result of a trial decoding that raised."""

_REBUILT = (str, int, float, list, tuple, set, frozenset, dict)


def pack(
    value: Any, annotation: Any, name: str, channel: Channel = Channel.OUTPUT, *, owner: str = ""
) -> Any:
    """Returns JSON that `decode` turns back into `value`. `name` is the root of an error's path.

    A value of another type than `annotation` is converted to it where its JSON form allows that.
    With `owner`, a part that keeps only its JSON form for lack of an annotation is refused.
    """
    return Packer(channel, name, owner).run(value, annotation)


@dataclasses.dataclass(frozen=True)
class Stored:
    """A whole value that is already packed, so its markers must not be escaped."""

    data: Any


class Packer:
    def __init__(self, channel: Channel, name: str, owner: str = "") -> None:
        self._channel, self._name, self._owner = channel, name, owner
        #: The classes that markers chose among the annotated ones.
        self.choices: list[str] = []
        #: False once a value was more than JSON.
        self.was_plain = True
        #: Whether a value of NumPy or pandas was stored with its type.
        self.has_tables = False
        self._parents: set[int] = set()
        self._mismatches = 0
        #: The innermost record that is being packed field by field.
        self._record: type | None = None

    def run(self, value: Any, annotation: Any) -> Any:
        if isinstance(value, Stored):
            return value.data
        if self._channel is Channel.VERSION_1:
            return encode(value, self._name)
        if not converts(annotation):
            with contextlib.suppress(NotPlain, Invalid):
                return plain_copy(value, DEPTH_MAX)
        self.was_plain = False
        try:
            return self._pack(value, annotation)
        except Invalid as error:
            message = f"cannot encode {self._name}{error.path}: {error}"
            raise CodecError(message) from error.__cause__

    @property
    def _is_in_model(self) -> bool:
        return self._record is not None and is_pydantic(self._record)

    @property
    def _describes(self) -> bool:
        """Whether values without an annotation get markers.

        Other readers of a model see its dump, so its fields can have markers in any channel.
        """
        return self._channel is Channel.CALL or self._is_in_model

    def _decoder(self) -> Decoder:
        # Whether an external marker will be trusted is for the receiver to say.
        is_external = self._channel is Channel.EXTERNAL
        return Decoder(Channel.OUTPUT if is_external else self._channel, self._name, is_trial=True)

    def _trial(self, data: Any, annotation: Any) -> Any:
        try:
            return self._decoder().decode(data, annotation)
        except Exception:
            return _FAILED

    def _is_same(self, one: Any, other: Any) -> bool:
        return one is not _FAILED and other is not _FAILED and is_same(one, other, self._channel)

    def _child(self, value: Any, annotation: Any, key: str | int) -> Any:
        try:
            if type(value) in PRIMITIVES:
                return self._pack(value, annotation)
            if id(value) in self._parents:
                raise Invalid("the value contains itself")
            if len(self._parents) >= DEPTH_MAX - 1:
                raise Invalid(f"the value is nested more than {DEPTH_MAX} levels deep")
            self._parents.add(id(value))
            try:
                return self._pack(value, annotation)
            finally:
                self._parents.remove(id(value))
        except Invalid as error:
            error.within(key)
            raise

    def _pack(self, value: Any, annotation: Any) -> Any:
        shape, kind = split(annotation), type(value)
        cls = shape.cls
        if kind in PRIMITIVES and (kind is cls or is_open(cls) or (kind, cls) == (int, float)):
            return self._primitive(value)
        if is_secret(value):
            raise Invalid(SECRET)
        try:
            if is_open(cls):
                return self._described(value)
            if cls is Union:
                return self._union(value, annotation)
            if cls in kind.__mro__ and (has_codec(cls) or is_record(kind)) and is_coded(value):
                return self._coded(value, annotation)
            if accepts(shape, value):
                return self._declared(value, annotation)
            return self._mismatched(value, annotation)
        except Invalid:
            raise
        except Exception as error:
            raise Invalid(f"{type(error).__name__}: {error}") from error

    def _primitive(self, value: Any) -> Any:
        try:
            return json_form(value)
        except Invalid:
            if type(value) is str or not (
                self._is_in_model if is_old_journal() else self._describes
            ):
                raise
            return mark(str(value), {"type": type(value).__name__, "text": True})

    def _declared(self, value: Any, annotation: Any) -> Any:
        """Packs a value that has the class which its annotation is decoded as, or converts to."""
        shape = split(annotation)
        cls = shape.cls
        if cls is Literal or cls in PRIMITIVES:
            data = json_form(value)
            is_exact = self._is_same(value, self._trial(data, annotation))
            return data if is_exact else self._kept(value)
        if is_record(cls):
            return self._pack_record(value, annotation)
        if issubclass(cls, SCALARS) or is_custom(cls) or issubclass(cls, (str, int, float)):
            return self._leaf(value, cls)
        if is_named_tuple(cls):
            types = field_types(cls, shape.arguments)
            fields = zip(cls._fields, value, strict=True)
            return [self._child(item, types.get(name, Any), name) for name, item in fields]
        if is_typeddict(cls):
            types = field_types(cls, shape.arguments)
            return {k: self._child(v, types.get(k, Any), k) for k, v in value.items()}
        is_instance = isinstance(value, cls)
        self._mismatches += not is_instance
        if self._record and self._describes and not is_instance:
            return self._kept(value)
        data = self._container(value, shape, keeps_type=is_instance, is_declared=True)
        self._require_attributes(value, data, annotation)
        return data

    def _coded(self, value: Any, annotation: Any) -> Any:
        """Other readers get the plain JSON form if the annotation restores the value from it."""
        inner = Packer(Channel.CALL, self._name)
        inner._parents = self._parents
        read = partial(Decoder(Channel.CALL, self._name).decode, annotation=Any)
        marked = partial(pack_coded, write=partial(inner._pack, annotation=Any), read=read)
        data = marked(value)
        self.has_tables |= is_tabular(value)
        with contextlib.suppress(Invalid):
            if self._channel is not Channel.CALL:
                restored = self._trial(plain := json_form(plain_value(value)), annotation)
                if type(restored) is type(value) and marked(restored) == data:
                    return plain
        return data

    def _require_attributes(self, value: Any, data: Any, annotation: Any) -> None:
        """An annotated subclass of a built-in type is rebuilt from its contents alone."""
        kind, own = type(value), getattr(value, "__dict__", None)
        if own and kind is split(annotation).cls and issubclass(kind, _REBUILT):
            if not self._is_same(own, getattr(self._trial(data, annotation), "__dict__", None)):
                _refuse(f"this {kind.__name__} would lose its attributes; {remedy(kind)}")

    def _leaf(self, value: Any, cls: type) -> Any:
        is_standard = issubclass(cls, (*SCALARS, str, int, float)) or hasattr(cls, "model_dump")
        if is_standard:
            data = json_form(value)
        else:
            data = json_form(records.adapter(cls).dump_python(value, mode="json"))
        if isinstance(value, time) or (isinstance(value, datetime) and self._describes):
            data = mark(data, zone_of(value))
        if isinstance(value, datetime) and value.tzinfo and not zone_of(value):
            if self._describes and value.tzinfo.utcoffset(None) is None:
                _refuse(
                    f"the rules of a {type(value.tzinfo).__name__} time zone cannot be stored; "
                    "convert the time with `astimezone`, to a `ZoneInfo` or `timezone.utc`"
                )
        if cls not in BUILT_IN_NAMES and not self._is_same(value, self._trial(data, cls)):
            raise Invalid(
                f"this {cls.__name__} cannot be restored from its JSON form; "
                f"use JSON types, a dataclass or a Pydantic model, or {remedy(cls)}"
            )
        if not is_nameable(cls):
            self._require_attributes(value, data, cls)
        return data

    def _described(self, value: Any, *, is_declared: bool = False) -> Any:
        """Packs a value by its own type. With `is_declared`, its standard base class will do."""
        kind = type(value)
        if kind in PRIMITIVES:
            return self._primitive(value)
        if is_coded(value):
            if self._describes or self._channel is Channel.EXTERNAL:
                return self._coded(value, Any if self._describes or registered(kind) else kind)
            self._note_json_form(kind)
            if registered(kind):
                return self._pack(plain_value(value), Any)
        if is_nameable(kind):
            return self._nameable(value)
        if isinstance(value, (abc.Mapping, *SEQUENCES)):
            cls = dict if isinstance(value, abc.Mapping) else list
            if not self._describes and not isinstance(value, cls):
                self._note_json_form(kind)
            return self._container(value, Shape(cls), keeps_type=True, is_declared=is_declared)
        base = next((cls for cls in kind.__mro__ if cls in BUILT_IN_NAMES), None)
        simple = simplify(value)
        if not self._describes:
            self._note_json_form(kind)
        elif base is not kind and not is_declared:
            _refuse_conversion(kind, base or type(simple))
        if base is None or base in PRIMITIVES or not self._describes:
            return self._described(simple)
        return with_type(self._leaf(value, base), BUILT_IN_NAMES[base])

    def _nameable(self, value: Any) -> Any:
        kind = type(value)
        if self._channel is Channel.EXTERNAL and is_record(kind):
            return with_type(self._declared(value, kind), class_name(kind))
        if not self._describes:
            self._note_json_form(kind)
        elif (stable := as_stable(value)) is not None:
            # The reader may not have created `Page[int]`, so the data must suit `Page`.
            data = self._declared(stable, records.origin_of(type(stable)))
            return with_type(data, class_name(type(stable)))
        else:
            _refuse(f"a replay could not restore {late_class(kind)}")
        if is_pydantic(kind) and not dataclasses.is_dataclass(kind):
            return self._described(checked_dump(value))
        if is_custom(kind) and not is_record(kind) and not isinstance(value, Enum):
            return self._leaf(value, kind)
        return self._described(simplify(value))

    def _note_json_form(self, kind: type) -> None:
        is_text = issubclass(kind, str) and not issubclass(kind, Enum)  # Such as a message's text.
        if self._owner and kind is not tuple and not is_text:
            _refuse(
                f"the readers of {self._owner} would get this {kind.__name__} in its JSON form, "
                "because no annotation declares it; add the type to the annotation, or convert it"
            )

    def _kept(self, value: Any, *, is_declared: bool = False) -> Any:
        """Packs a value so that it keeps its type, whatever its annotation says."""
        data = self._described(value, is_declared=is_declared)
        if "type" in unmark(data)[1] or not self._describes:
            return data
        return with_type(data, "dict" if isinstance(value, abc.Mapping) else _json_class(data))

    def _mismatched(self, value: Any, annotation: Any) -> Any:
        cls, kind = split(annotation).cls, type(value)
        is_subclass = isinstance(cls, type) and not is_typeddict(cls) and isinstance(value, cls)
        if is_subclass and is_record(kind) and not issubclass(cls, abc.Collection):
            return self._subclass(value, annotation)
        if kind is cls and not is_collection(cls):
            _refuse_conversion(kind, type(simple := simplify(value)))
            return self._described(simple)
        self._mismatches += not is_subclass
        if self._describes and (is_subclass or self._is_in_model):
            is_plain = cls in (str, int, float) and kind is not bool and not is_nameable(kind)
            if is_subclass and is_plain:
                return self._primitive(simplify(value))
            is_standard = cls in BUILT_IN_NAMES or cls.__module__ == "collections.abc"
            return self._kept(value, is_declared=is_subclass and is_standard)
        converter = Packer(Channel.OUTPUT, self._name)
        converter._parents = self._parents
        try:
            data = converter._described(value)
        except Invalid:
            if self._describes:
                return self._described(value)
            raise
        if not self._describes:
            return data
        converted = self._trial(data, annotation)
        if converted is _FAILED:
            # Pydantic's types such as `AwareDatetime` are constraints, which the reader enforces.
            is_constraint = isinstance(cls, type) and is_custom(cls) and not is_record(cls)
            return data if is_constraint else self._described(value)
        is_other_record = is_record(kind) and is_record(type(converted))
        is_changed = type(converted) is kind and isinstance(value, SCALARS)
        is_changed = is_changed and not self._is_same(value, converted)
        is_changed |= is_opaque(cls) and not isinstance(converted, cls) and not is_old_journal()
        return self._kept(value) if self._record or is_other_record or is_changed else data

    def _subclass(self, value: Any, annotation: Any) -> Any:
        cls, stable = split(annotation).cls, as_stable(value, split(annotation).cls)
        if stable is None:
            raise Invalid(f"a replay could not restore {late_class(type(value))}")
        if (kind := type(stable)) is cls:
            return self._declared(stable, annotation)
        self.choices.append(kind.__name__)
        own = cls if cls is records.origin_of(kind) else kind
        return with_type(self._declared(stable, own), class_name(kind))

    def _container(self, value: Any, shape: Shape, *, keeps_type: bool, is_declared: bool) -> Any:
        kind, decoded = type(value), concrete(shape.cls)
        is_mapping = isinstance(value, abc.Mapping)
        body, marker = self._entries(value, shape) if is_mapping else self._items(value, shape)
        if not keeps_type or not self._describes:
            return mark(body, marker)
        if isinstance(value, deque) and value.maxlen is not None:
            marker["maxlen"] = value.maxlen
        if isinstance(value, defaultdict):
            factory: Any = value.default_factory
            marker["factory"] = factory.__name__ if factory in FACTORIES.values() else "none"
            if factory and marker["factory"] == "none" and (kind is decoded or not is_declared):
                _refuse("the factory of this defaultdict cannot be stored; convert it with `dict`")
        if kind is not decoded:
            base = next((cls for cls in kind.__mro__ if cls in BUILT_IN_NAMES), decoded)
            if base is not kind and not is_declared:
                _refuse_conversion(kind, base)
            if base is not decoded:
                marker = {"type": BUILT_IN_NAMES[base], **marker}
        return mark(body, marker)

    def _items(self, value: Any, shape: Shape) -> tuple[Any, Marker]:
        types = item_types(shape, len(value))
        items = [self._child(item, types[index], index) for index, item in enumerate(value)]
        # A set's order differs between processes, which would change fingerprints.
        is_unordered = isinstance(value, abc.Set) and not isinstance(value, abc.MappingView)
        return sorted(items, key=set_order) if is_unordered else items, {}

    def _entries(self, value: Any, shape: Shape) -> tuple[Any, Marker]:
        keys, values = entry_types(shape)
        names = [self._key(key, keys) for key in value]
        items = [
            self._child(item, values, name or str(key))
            for name, (key, item) in zip(names, value.items(), strict=True)
        ]
        if None in names or MARKER in names or len(set(names)) < len(names):
            if not self._describes and is_open(split(keys).cls) and MARKER not in names:
                json_form(dict.fromkeys(value))  # Raises for the key that JSON cannot hold.
            packed = [self._child(key, keys, str(key)) for key in value]
            return [list(pair) for pair in zip(packed, items, strict=True)], {"pairs": True}
        return dict(zip(names, items, strict=True)), {}

    def _key(self, key: Any, annotation: Any) -> str | None:
        """Returns the key's name in an object, unless it could not be restored from that."""
        cls = split(annotation).cls
        try:
            name = key_form(key)
            if type(key) is str and (cls is str or is_open(cls)):
                return name
            if is_open(cls):
                return None if self._describes else name
            restored = self._decoder().key(name, annotation)
        except Invalid:
            return None
        is_converted = cls is str and not (
            self._describes and (self._record or isinstance(key, str))
        )
        return name if is_converted or self._is_same(key, restored) else None

    def _union(self, value: Any, annotation: Any) -> Any:
        options = labelled_members(annotation)
        ranked = sorted(options.items(), key=lambda option: rank(split(option[1]), value))
        candidates = [option for option in ranked if rank(split(option[1]), value) < UNRELATED]
        if not candidates:
            return self._mismatched(value, annotation)
        label, member, data = self._best_member(value, candidates)
        others = [it for it in options.values() if it is not member and it is not type(None)]
        if type(value) in PRIMITIVES and type(value) is member:
            return data
        if not others and data is not None and not (self._describes and MARKER in _keys(data)):
            return data
        intended = self._trial(data, member)
        if intended is _FAILED or (
            self._is_same(intended, self._trial(data, annotation))
            and not self._has_rival(data, intended, others)
        ):
            return data
        self.choices.append(label)
        return with_type(data, label)

    def _best_member(self, value: Any, candidates: list[tuple[str, Any]]) -> tuple[str, Any, Any]:
        """Prefers the member that the whole value matches, such as `list[date]` to `list[str]`."""
        before, attempts = self._mismatches, []
        for label, member in candidates:
            self._mismatches = before
            data = self._pack(value, member)
            attempts.append((self._mismatches, (label, member, data)))
            if self._mismatches == before:
                break
        self._mismatches, best = min(attempts, key=lambda attempt: attempt[0])
        return best

    def _has_rival(self, data: Any, intended: Any, others: list[Any]) -> bool:
        """Whether another class accepts the data, and so could win after a field is added."""
        if self._channel is not Channel.CALL or "type" in unmark(data)[1]:
            return False
        rivals = (self._trial(data, other) for other in others)
        return is_record(type(intended)) and any(is_record(type(rival)) for rival in rivals)

    @contextlib.contextmanager
    def _inside(self, cls: type) -> Iterator[None]:
        outer, mismatches = self._record, self._mismatches
        self._record = outer if self._is_in_model else cls
        try:
            yield
        finally:
            self._record, self._mismatches = outer, mismatches

    def _pack_record(self, value: Any, annotation: Any) -> Any:
        shape = split(annotation)
        records.require_restorable(value)
        with self._inside(shape.cls):
            if is_pydantic(shape.cls):
                body, marker, rebuilt = self._model(value, annotation)
            else:
                body, marker, rebuilt = self._dataclass(value, annotation)
            lost = {} if rebuilt is _FAILED else lost_private(value, rebuilt, self._channel)
            if lost:
                marker["private"] = {k: self._child(v, Any, k) for k, v in lost.items()}
        return mark(body, marker)

    def _dataclass(self, value: Any, annotation: Any) -> tuple[Any, Marker, Any]:
        """Returns the body, the marker, and what they decode to if that had to be tried."""
        shape = split(annotation)
        types = field_types(shape.cls, shape.arguments)
        fields = records.fields_of(value)
        body = {k: self._child(v, types.get(k, Any), k) for k, v in fields.items()}
        if records.only_assigns(shape.cls) and not records.private_of(value):
            return body, {}, _FAILED
        try:
            decoded = self._decoder().fields(body, shape)
        except Invalid:
            return body, {}, _FAILED  # A field has the wrong type, which the reader reports.
        rebuilt = self._trial(body, annotation)
        if rebuilt is not _FAILED and self._is_same(decoded, records.fields_of(rebuilt)):
            return body, {}, rebuilt
        return body, *self._state_marker(body, {}, annotation)

    def _state_marker(self, body: Any, marker: Marker, annotation: Any) -> tuple[Marker, Any]:
        """Keeps validation if the record passes it, so that it applies to an approver's edit."""
        validated = {"form": "validated", **marker}
        if (rebuilt := self._trial(mark(body, validated), annotation)) is not _FAILED:
            return validated, rebuilt
        marker = {"form": "unvalidated", **marker}
        return marker, self._decoder().decode(mark(body, marker), annotation)

    def _model(self, value: Any, annotation: Any) -> tuple[Any, Marker, Any]:
        """Uses Pydantic's own JSON form if it validates to the same value, and else the fields."""
        dump, unset = tidy_dump(value, self._channel)
        dumped = _FAILED
        if dump is not records.MISSING and MARKER not in _keys(dump):
            dumped = self._trial(mark(dump, unset), annotation)
            if has_same_fields(value, dumped, self._channel):
                return dump, unset, dumped
        state, doubts = self._model_state(value, split(annotation))
        marker: Marker = {}
        if by_model := {name: dump[name] for name in doubts if name in _keys(dump)}:
            marker["dumped"] = by_model
        if names := sorted(records.unset_of(value) & (state | by_model).keys()):
            marker["unset"] = [records.child_pointer("", name) for name in names]
        body = state
        if self._channel is not Channel.CALL and dump is not records.MISSING:
            body, marker["fields"] = dump, _changes(type(value), dump, state)
        try:
            marker, rebuilt = self._state_marker(body, marker, annotation)
        except Invalid as error:
            raise next(iter(doubts.values()), error) from None
        original, restored = records.fields_of(value), records.fields_of(rebuilt)
        for name, doubt in doubts.items():
            if not self._is_same(original[name], restored.get(name, _FAILED)):
                raise doubt
        if self._is_same(rebuilt, dumped):
            return dump, unset, dumped
        return body, marker, rebuilt

    def _model_state(self, value: Any, shape: Shape) -> tuple[dict[str, Any], dict[str, Invalid]]:
        """Returns the packed fields, and for each other field the error if it is not restored."""
        types = field_types(shape.cls, shape.arguments)
        if shadowed := types.keys() & records.extra_of(value).keys():
            raise Invalid("an extra field has the name of a field; rename it").within(min(shadowed))
        state, doubts, unset = {}, {}, records.unset_of(value)
        for name, item in records.fields_of(value).items():
            if item is None and name in unset and records.default_of(shape.cls, name) is None:
                if self._channel is Channel.CALL or records.is_excluded(shape.cls, name):
                    continue
            try:
                if records.is_excluded(shape.cls, name):
                    raise Invalid(
                        "the field has `exclude=True`, so its value would be lost; "
                        "remove that option, or pass the value separately"
                    ).within(name)
                state[name] = self._child(item, types.get(name, Any), name)
            except Invalid as error:
                doubts[name] = error
        return state, doubts


def _refuse(problem: str) -> None:
    """Returns only for an old journal, whose recorded calls have the converted value."""
    if not is_old_journal():
        raise Invalid(problem)


def _refuse_conversion(kind: type, base: type) -> None:
    _refuse(
        f"this {kind.__name__} would arrive as a {base.__name__}; "
        f"convert it, annotate it as `{base.__name__}`, or {remedy(kind)}"
    )


def _keys(data: Any) -> abc.Collection[str]:
    return data if isinstance(data, dict) else ()


def _json_class(data: Any) -> str:
    return BUILT_IN_NAMES[type(unmark(data)[0])]


def _changes(cls: type, dump: Any, state: dict[str, Any]) -> dict[str, Any]:
    """Returns the packed fields that a reader cannot take from the dump."""
    shown = () if records.is_root_model(cls) else set(_keys(dump)) & set(records.field_names(cls))
    return {k: v for k, v in state.items() if k not in shown or not is_same(v, dump[k])}

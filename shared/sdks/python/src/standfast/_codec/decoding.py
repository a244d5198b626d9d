"""JSON to the Python type that an annotation or a marker names."""

from __future__ import annotations

import contextlib
import copy
import inspect
import json
from collections import abc, defaultdict, deque
from types import GenericAlias, NoneType
from typing import Annotated, Any, Literal, Union

from typing_extensions import is_typeddict

from ..errors import CodecError
from . import frames, records
from .annotations import (
    PRIMITIVES,
    Shape,
    Unresolved,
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
    members,
    pydantic_fields,
    split,
)
from .classes import BUILT_IN, find_class
from .coded import decode_with, find_codec, is_codec_name
from .comparison import is_same
from .encoding import Invalid, json_form
from .journals import is_old_journal
from .markers import VALUE, Channel, Marker, has_markers, mark, unmark
from .model_dumps import tidy_dump
from .registry import PREFIX, registered, remedy
from .scalars import SCALARS, parse
from .typescript import without_types

FACTORIES = {cls.__name__: cls for cls in (list, dict, set, int, float, str)}
"""The default factories of a `defaultdict` that a marker can name."""

_JSON_NAMES = {
    NoneType: "null",
    bool: "a boolean",
    int: "an integer",
    float: "a number",
    str: "a string",
    list: "an array",
    dict: "an object",
}


def decode(
    data: Any,
    annotation: Any,
    name: str,
    channel: Channel = Channel.OUTPUT,
    *,
    may_guess: bool = False,
    may_be_edited: bool = False,
) -> Any:
    """Converts JSON to `annotation`. `name` is the root of the path in an error.

    An annotation made only of JSON types needs no conversion and is enforced only for outside
    data. `may_guess` is for data that an SDK without markers may have stored: an object that
    fits several members of a union is the first, and a type that is not known is skipped.
    With `may_be_edited`, an unset field that differs from its default was set by an approver.
    """
    data = data if channel is Channel.CALL else without_types(data)
    is_marked = has_markers(data)
    if annotation is Any and not is_marked:
        return data
    decoder = Decoder(channel, name, is_marked=is_marked, may_guess=may_guess)
    decoder.may_be_edited = may_be_edited
    is_enforced = converts(annotation)
    try:
        if is_enforced or is_marked or channel is Channel.EXTERNAL:
            return decoder.decode(data, annotation)
    except Invalid as error:
        if annotation is Any and channel is Channel.EXTERNAL and not isinstance(error, Unknown):
            return data  # It only looks like a marker.
        is_checked = channel is Channel.EXTERNAL and not is_old_journal()
        if is_enforced or is_checked or annotation is Any or isinstance(error, Unknown):
            message = f"the {name} does not fit its type: {name}{error.path}: {error}"
            raise CodecError(message) from None
        return decode(data, Any, name, channel)
    return data


class Unknown(Invalid):
    """A marker or an annotation names a type that cannot be restored here."""


class Doubtful(Invalid):
    """The data can be decoded, but perhaps not as the value that was sent."""


class Decoder:
    def __init__(
        self,
        channel: Channel,
        name: str,
        *,
        is_marked: bool = True,
        may_guess: bool = False,
        is_trial: bool = False,
    ) -> None:
        self._channel, self._name = channel, name
        self._is_marked, self._may_guess = is_marked, may_guess
        #: True if the packer is checking its own output, which nobody receives.
        self._is_trial = is_trial
        #: True inside a Pydantic class, which validates whatever its fields are decoded as.
        self._is_in_model = False
        self.may_be_edited = False

    @property
    def _trusts_built_ins(self) -> bool:
        """Whether a marker may yield a type, or a NaN, that no annotation names."""
        return self._channel is not Channel.EXTERNAL or self._is_in_model

    def decode(self, data: Any, annotation: Any) -> Any:
        shape = split(annotation)
        if shape.constrained is not None:
            return self._constrained(data, annotation, shape)
        return self._marked(data, annotation, shape)

    def child(self, data: Any, annotation: Any, key: str | int) -> Any:
        try:
            return self.decode(data, annotation)
        except Invalid as error:
            raise error.within(key) from None

    def _constrained(self, data: Any, annotation: Any, shape: Shape) -> Any:
        if self._channel is Channel.VERSION_1 and not converts(shape.constrained.__origin__):
            return self.decode(data, Any)
        is_checked = not (self._is_in_model or self._is_trial or self._channel is Channel.VERSION_1)
        if not is_checked or not records.adapter(shape.constrained):
            return self._marked(data, annotation, shape)
        is_external = self._channel is Channel.EXTERNAL
        # Pydantic reads bytes as UTF-8, and would not notice an ambiguous union.
        suits_pydantic = shape.cls in PRIMITIVES or _is_discriminated(shape)
        if is_external and suits_pydantic and not has_markers(data):
            return records.validate_json(shape.constrained, data)
        try:
            value = self._marked(data, annotation, shape)
        except Invalid as error:
            if has_markers(data) or (isinstance(error, Doubtful) and not _is_discriminated(shape)):
                raise
            return records.validate_json(shape.constrained, data)  # A validator may convert it.
        validated = records.validate(shape.constrained, _copy(value))
        return validated if is_external else value

    def _marked(self, data: Any, annotation: Any, shape: Shape) -> Any:
        body, marker = unmark(data)
        if "type" in marker:
            if is_codec_name(name := marker.pop("type")):
                return self._coded(name, mark(body, marker), annotation)
            if (named := self._named(name, annotation)) is not None:
                if not marker:
                    return self.decode(body, named)
                shape = split(named)
            elif self._may_be_data(data, name, annotation):
                body, marker = data, {}
            elif not marker:
                return self.decode(body, annotation)
        if shape.cls is Union:
            return self._union(body, marker, shape.arguments)
        return self._plain(body, marker, shape)

    def _coded(self, name: str, data: Any, annotation: Any) -> Any:
        """Data from outside can only choose the codec of an annotated class."""
        classes = [split(member).cls for member in members(annotation)]
        declared = tuple(filter(has_codec, classes))
        is_external = self._channel is Channel.EXTERNAL
        if not name.startswith(PREFIX):
            if not self._trusts_built_ins and not any(map(frames.is_tabular_class, declared)):
                return self._undeclared(name, data, annotation)
            value = frames.unpack_readable(name, data, self._inner)
        elif not (codec := find_codec(name)) and self._channel is Channel.CALL:
            raise Unknown(
                f"it was stored by the {name}, which is not registered here; "
                "call `register_codec` for that class at module level, under the same name"
            )
        elif codec and (not is_external or any(_are_related(codec.cls, it) for it in declared)):
            value = decode_with(codec, self._inner(data))
        else:
            return self._undeclared(name, data, annotation)
        if is_external and declared and not isinstance(value, declared):
            raise Invalid(f"expected a {declared[0].__name__}, found a {type(value).__name__}")
        return value

    def _inner(self, data: Any) -> Any:
        """Decodes the data of a codec, whose types no annotation declares."""
        is_external = self._channel is Channel.EXTERNAL
        decoder = Decoder(Channel.EXTERNAL if is_external else Channel.CALL, self._name)
        decoder._is_in_model = is_external
        return decoder.decode(data, Any)

    def _undeclared(self, name: str, data: Any, annotation: Any) -> Any:
        self._require_annotation(name, annotation)
        return self.decode(data, annotation)

    def _require_annotation(self, name: str, annotation: Any) -> None:
        if any(is_open(split(member).cls) for member in members(annotation)):
            self._refuse_json(
                f"it was sent as a {name.rpartition(':')[2]}, which no annotation declares; "
                "name that class, or `dict` for its JSON form, in the annotation or `result_type`"
            )

    def _refuse_json(self, problem: str) -> None:
        """Keeps data from outside from arriving as JSON in place of another type."""
        if self._channel is Channel.EXTERNAL and not is_old_journal():
            self._doubt(problem, Unknown)

    def _may_be_data(self, data: dict[str, Any], name: str, annotation: Any) -> bool:
        """Whether an unknown marker may be a field from a writer that escapes nothing."""
        if self._channel in (Channel.CALL, Channel.OUTPUT) or VALUE in data:
            return False
        classes = (split(member).cls for member in members(annotation))
        is_declared = any(isinstance(cls, type) and is_record(cls) for cls in classes)
        return not (is_declared or ":" in name or name in BUILT_IN)

    def _named(self, name: str, annotation: Any) -> Any:
        """Returns the annotation for a marker's type, or `None` to ignore the marker."""
        if name in (options := labelled_members(annotation)):
            return options[name]
        shapes = [split(member) for member in members(annotation)]
        if split(annotation).cls is not Union:  # The caller applies its constraints.
            shapes = [shapes[0]._replace(constrained=None)]
        classes = [it for it in shapes if isinstance(it.cls, type) and not is_open(it.cls)]
        if cls := BUILT_IN.get(name):
            for shape in classes:
                if not is_typeddict(shape.cls) and issubclass(cls, shape.cls):
                    return _specialized(cls, shape)
            return cls if self._trusts_built_ins else None
        declared = [shape for shape in classes if is_record(shape.cls)]
        if ":" in name:
            for shape in classes:
                if shape.cls.__module__ not in ("builtins", "collections.abc"):
                    if cls := find_class(name, shape.cls):
                        return _specialized(cls, shape)
            if self._channel is Channel.CALL and (cls := find_class(name, object)):
                return cls
        if self._channel is Channel.CALL and (":" in name or declared):
            raise Unknown(
                f"it was stored as {name}, which is not defined here; define or import that "
                "class at module level, under the same name"
            )
        if ":" in name and not declared:
            self._require_annotation(name, annotation)
        return None

    def _plain(self, data: Any, marker: Marker, shape: Shape) -> Any:
        cls = shape.cls
        if marker.get("pairs") and (is_open(cls) or is_typeddict(cls)):
            return self._mapping(data, marker, Shape(dict))
        if isinstance(cls, Unresolved) and data is not None:
            self._refuse_json(
                f"its annotation cannot be read, because {cls.reason}; "
                "import or define the type at module level, outside `if TYPE_CHECKING`"
            )
        if is_open(cls):
            return self._open(data)
        if cls is Literal:
            return _literal(data, shape.arguments)
        if cls in (int, float) and marker.get("text") and self._trusts_built_ins:
            return _build(cls, _expect(data, str))
        if cls in PRIMITIVES:
            return _primitive(data, cls)
        # Between functions, data without a codec's marker is older than the codec.
        if (codec := registered(cls)) and (self._channel is not Channel.CALL or is_opaque(cls)):
            return None if data is None else decode_with(codec, self._inner(mark(data, marker)))
        if is_record(cls):
            return self._record(data, marker, shape)
        if issubclass(cls, SCALARS):
            return parse(data, cls, marker)
        if is_custom(cls):
            if self._channel is Channel.VERSION_1 and not hasattr(cls, "model_validate"):
                return data
            return records.validate_json(cls, data)
        if is_typeddict(cls):
            return self.fields(data, shape)
        if is_named_tuple(cls):
            if isinstance(data, list) and len(data) <= len(cls._fields):
                data = dict(zip(cls._fields, data, strict=False))
            return records.construct(cls, self.fields(data, shape))
        if issubclass(cls, abc.Mapping):
            return self._mapping(data, marker, shape)
        if is_collection(cls):
            return self._collection(_expect(data, list), marker, shape)
        for primitive in (str, int, float):
            if issubclass(cls, primitive):
                return _build(cls, _primitive(data, primitive))
        if data is None or isinstance(data, cls) or is_old_journal():
            return self._open(data)
        if frames.is_tabular_class(cls):
            return frames.from_json(self._open(data), cls, shape.arguments)
        if shape.constrained is None and not self._is_in_model:  # A validator may convert it.
            self._refuse_json(f"a {cls.__name__} cannot be built from JSON; {remedy(cls)}")
        return self._open(data)

    def _open(self, data: Any) -> Any:
        if not self._is_marked:
            return data
        if type(data) is dict:
            return {key: self.child(item, Any, key) for key, item in data.items()}
        if type(data) is list:
            return [self.child(item, Any, index) for index, item in enumerate(data)]
        return data

    def fields(self, data: Any, shape: Shape) -> dict[str, Any]:
        types = field_types(shape.cls, shape.arguments)
        decoder = self
        if is_pydantic(shape.cls):
            decoder = copy.copy(self)
            decoder._is_in_model = True
        return {k: decoder.child(v, types.get(k, Any), k) for k, v in _expect(data, dict).items()}

    def _mapping(self, data: Any, marker: Marker, shape: Shape) -> Any:
        keys, values = entry_types(shape)
        if marker.get("pairs"):
            if not all(type(pair) is list and len(pair) == 2 for pair in _expect(data, list)):
                raise Invalid("expected an array of keys and values")
            pairs = [(self.decode(k, keys), self.child(v, values, str(k))) for k, v in data]
        else:
            entries = _expect(data, dict).items()
            pairs = [(self.key(k, keys), self.child(v, values, k)) for k, v in entries]
        found = _build(dict, pairs)
        if shape.cls is defaultdict:
            factory = marker.get("factory") or getattr(split(values).cls, "__name__", "")
            return defaultdict(FACTORIES.get(factory), found)
        if shape.cls is dict or inspect.isabstract(shape.cls):
            return found
        return _build(shape.cls, found)

    def key(self, key: str, annotation: Any) -> Any:
        try:
            return self.child(key, annotation, key)
        except Invalid as error:
            try:
                return self.child(json.loads(key), annotation, key)
            except ValueError:
                raise error from None

    def _collection(self, data: list[Any], marker: Marker, shape: Shape) -> Any:
        types = item_types(shape, len(data))
        if len(types) != len(data):
            raise Invalid(f"expected {len(types)} items, found {len(data)}")
        items = [self.child(item, types[index], index) for index, item in enumerate(data)]
        if shape.cls is deque:
            return _build(deque, items, marker.get("maxlen"))
        return _build(concrete(shape.cls), items)

    def _union(self, data: Any, marker: Marker, options: tuple[Any, ...]) -> Any:
        if type(data) in options and not marker and not isinstance(data, (dict, list)):
            return data
        fitting = self._fitting(data, marker, options)
        first = next(fitting)
        if self._channel is Channel.VERSION_1:
            return first
        if not isinstance(data, (dict, list)):
            # `datetime` also reads a date, but would not have written it.
            ranked = [(type(it) is type(data), _has_form(it, data), it) for it in (first, *fitting)]
            return max(ranked, key=lambda option: option[:2])[2]
        if not is_record(type(first)) or not isinstance(data, dict):
            return first
        found = [first, *(it for it in fitting if is_record(type(it)))]
        best = min(found, key=lambda it: _distance(it, data))
        tied = [it for it in found if _distance(it, data) == _distance(best, data)]
        if len(names := dict.fromkeys(type(it) for it in tied)) > 1:
            self._doubt(
                f"the object fits {' and '.join(cls.__name__ for cls in names)} equally; give "
                f'each class a `Literal` field, or add "$python": "{type(best).__name__}"'
            )
        return best

    def _doubt(self, problem: str, refusal: type[Invalid] = Doubtful) -> None:
        if not self._may_guess:
            raise refusal(problem)

    def _fitting(self, data: Any, marker: Marker, options: tuple[Any, ...]) -> abc.Iterator[Any]:
        """Yields the value for each member that accepts the data, and raises if none does."""
        errors = []
        for option in options:
            try:
                yield self.decode(mark(data, marker), option)
            except Invalid as error:
                errors.append(error)
        if len(errors) == len(options):
            raise max(errors, key=lambda error: (isinstance(error, Unknown), len(error.path)))

    def _record(self, data: Any, marker: Marker, shape: Shape) -> Any:
        cls = shape.cls
        is_old = self._channel is Channel.VERSION_1 and not records.is_model(cls)
        if "form" in marker:
            record = self._from_state(data, marker, shape)
        elif is_pydantic(cls) and not is_old:
            generic = GenericAlias(cls, shape.arguments) if shape.arguments else cls
            record = records.validate_json(generic, data)
        else:
            record = records.construct(cls, self.fields(data, shape))
        if unset := {it for it in marker.get("unset", ()) if isinstance(it, str)}:
            _unset(record, data if "form" not in marker else None, unset, self.may_be_edited)
        if private := marker.get("private"):
            if self._channel is not Channel.EXTERNAL:
                records.assign_private(record, self._open(private))
            else:
                self._doubt(
                    f"the private attribute `{min(private)}` of {cls.__name__} is not accepted "
                    "from outside the application; make it a field"
                )
        return record

    def _from_state(self, data: Any, marker: Marker, shape: Shape) -> Any:
        """Builds a record whose fields are stored as they were after its validation."""
        cls, state = shape.cls, data
        if "fields" in marker:
            visible = data if isinstance(data, dict) and not records.is_root_model(cls) else {}
            known = records.field_names(cls)
            state = {k: v for k, v in visible.items() if k in known} | marker["fields"]
        # Only the model's validators can read the fields that only its serializers can write.
        dumped = marker.get("dumped", {})
        fields = self.fields(
            {k: v for k, v in _expect(state, dict).items() if k not in dumped}, shape
        )
        is_trusted = self._channel is not Channel.EXTERNAL
        if marker["form"] == "unvalidated" and is_trusted:
            record = records.allocate(cls, fields)
        else:
            record = records.construct(cls, _copy(dumped | fields))
            if is_trusted:
                records.assign(record, fields)
            else:
                _require_unchanged(record, fields)
                if "fields" in marker or dumped:
                    _require_as_shown(record, data)
        if records.is_model(cls):
            given = (dumped | fields).keys() & records.fields_of(record).keys()
            object.__setattr__(record, "__pydantic_fields_set__", given)
        return record


def concrete(cls: type) -> type:
    """Returns the class that an annotation such as `Sequence` is decoded as."""
    if not inspect.isabstract(cls):
        return cls
    return dict if issubclass(cls, abc.Mapping) else set if issubclass(cls, abc.Set) else list


def _are_related(one: type, other: type) -> bool:
    return one in other.__mro__ or other in one.__mro__


def _is_discriminated(shape: Shape) -> bool:
    return any(getattr(it, "discriminator", None) for it in shape.constrained.__metadata__)


def _specialized(cls: type, declared: Shape) -> Any:
    """Applies the arguments and constraints of the matching annotation to a class."""
    found: Any = cls
    if declared.arguments and (cls is declared.cls or not is_record(cls)):
        is_variadic = cls is tuple and declared.cls is not tuple
        found = GenericAlias(
            cls, (declared.arguments[0], ...) if is_variadic else declared.arguments
        )
    if declared.constrained is None:
        return found
    return Annotated[(found, *declared.constrained.__metadata__)]


def _expect(data: Any, cls: type) -> Any:
    if type(data) is not cls:
        raise Invalid(f"expected {_JSON_NAMES[cls]}, found {_JSON_NAMES[type(data)]}")
    return data


def _build(cls: Any, *arguments: Any) -> Any:
    try:
        return cls(*arguments)
    except (TypeError, ValueError) as error:
        raise Invalid(str(error)) from None


def _primitive(data: Any, cls: type) -> Any:
    if cls is int and type(data) is float and data.is_integer():
        return int(data)
    return data if cls is float and type(data) is int else _expect(data, cls)


def _literal(data: Any, options: tuple[Any, ...]) -> Any:
    equal = [option for option in options if json_form(option) == data]
    if not equal:
        raise Invalid(f"expected one of {list(options)}")
    return next((option for option in equal if type(option) is type(data)), equal[0])


def _has_form(value: Any, data: Any) -> bool:
    with contextlib.suppress(Invalid):
        return bool(json_form(value) == data)
    return False


def _distance(record: Any, data: dict[str, Any]) -> tuple[int, int]:
    """Counts the keys that a record ignores, and then its fields that the data lacks."""
    cls = type(record)
    names = {name: {name} for name in records.field_names(cls)}
    for name, field in pydantic_fields(cls).items():
        names[name] |= {it for it in (field.alias, field.validation_alias) if isinstance(it, str)}
    known = set(getattr(cls, "model_computed_fields", ())).union(*names.values())
    return len(data.keys() - known), sum(not keys & data.keys() for keys in names.values())


def _copy(value: Any) -> Any:
    """Protects a value from validators and constructors that change their input."""
    try:
        return copy.deepcopy(value)
    except TypeError:  # A record has a private attribute such as a lock.
        if type(value) is dict:
            return {key: _copy(item) for key, item in value.items()}
        return list(map(_copy, value)) if type(value) is list else copy.copy(value)


def _unset(record: Any, data: Any, pointers: set[str], may_be_edited: bool) -> None:
    parts = [(record, data, "")] if data is None else records.align(record, data)
    for model, _, pointer in parts:
        if records.is_model(type(model)):
            names = model.__pydantic_fields_set__
            unset = {name for name in names if records.child_pointer(pointer, name) in pointers}
            names -= {name for name in unset if not (may_be_edited and _is_edited(model, name))}


def _is_edited(model: Any, name: str) -> bool:
    default = records.default_of(type(model), name)
    return type(default) in PRIMITIVES and not is_same(vars(model).get(name), default)


def _require_as_shown(record: Any, data: Any) -> None:
    """Approvers and templates read the visible fields, so a marker must not contradict them."""
    dump, _ = tidy_dump(record, Channel.OUTPUT)
    if isinstance(dump, dict) and isinstance(data, dict):
        computed = getattr(type(record), "model_computed_fields", ())
        dump, data = ({k: v for k, v in it.items() if k not in computed} for it in (dump, data))
    if dump != data:
        raise Invalid("the `$python` field contradicts the other fields; remove it")


def _require_unchanged(record: Any, fields: dict[str, Any]) -> None:
    validated = records.fields_of(record)
    for name, item in fields.items():
        if name in validated and not is_same(item, validated[name], Channel.OUTPUT):
            raise Invalid(
                f"validating {type(record).__name__} again changes this field, and data from "
                "outside the application is always validated; make the validator idempotent, "
                "or send the input from which the value is built"
            ).within(name)

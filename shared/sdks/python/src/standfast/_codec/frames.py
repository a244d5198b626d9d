"""Stores the values of pandas and NumPy exactly. Only reading one imports those packages."""

from __future__ import annotations

import base64
import json
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from importlib import import_module
from typing import Any, get_args

from ..errors import CodecError
from .encoding import Invalid, json_form

STORED_BYTES_MAX = 10 << 20
"""After compression. As Base64, it has to fit in a step's output of 16 MiB."""

_RAW_KINDS = "biufcmMSU"
"""The kinds of NumPy's types whose bytes are their whole value."""

_PACKAGES = ("pandas", "numpy")

PREFIXES = tuple(f"{it}." for it in _PACKAGES)
"""They start the types in markers."""

Convert = Callable[[Any], Any]


def is_tabular(value: Any) -> bool:
    return is_tabular_class(type(value))


def is_tabular_class(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in _PACKAGES


def _package(value: Any) -> str:
    return str(type(value).__module__).partition(".")[0]


def pack_tabular(value: Any, write: Convert, read: Convert) -> str:
    """Returns a compressed form. `write` and `read` convert the Python objects in it."""
    with _storing(value, CodecError):
        data = zlib.compress(json.dumps(_describe(value, write, False)).encode(), 1)
        if len(data) > STORED_BYTES_MAX:
            raise CodecError(f"it exceeds {STORED_BYTES_MAX >> 20} MiB; keep it in a file")
        text = base64.b64encode(data).decode()
        _verify(value, unpack_tabular(text, read))
    return text


def unpack_tabular(text: str, read: Convert) -> Any:
    return _build(json.loads(zlib.decompress(base64.b64decode(text))), read)


def readable(value: Any, write: Convert) -> tuple[str, Any]:
    """Returns a marker's type, and JSON whose cells approvers can read and the server can mask."""
    with _storing(value, Invalid):
        [(kind, parts)] = _describe(value, write, True).items()
    return f"{_package(value)}.{kind}", parts


def pack_readable(value: Any, write: Convert, read: Convert) -> tuple[str, Any]:
    name, parts = readable(value, write)
    with _storing(value, Invalid):
        _verify(value, unpack_readable(name, parts, read))
    return name, parts


def unpack_readable(name: str, parts: Any, read: Convert) -> Any:
    try:
        return _build({name.partition(".")[2]: parts}, read)
    except Exception as error:
        raise Invalid(f"cannot restore a {name}: {error}") from None


def from_json(data: Any, cls: Any, arguments: tuple[Any, ...]) -> Any:
    """Converts plain JSON to an annotated class. Its `arguments` may name the type of an array."""
    np = sys.modules["numpy"]
    value: Any = None
    with suppress(Exception):
        if cls is np.ndarray and type(data) is list:
            named = get_args(arguments[-1]) if arguments else ()
            value = np.array(data, next((it for it in named if it in np.sctypeDict.values()), None))
        elif issubclass(cls, np.generic):
            value = it if isinstance(it := np.array(data)[()], cls) else cls(data)
        elif cls is not np.ndarray and type(data) in (list, dict):
            value = cls(data)
    # NumPy would truncate a fraction, or turn a number into a string.
    is_exact = _package(value) == "numpy" and value.dtype.kind in "biuU"
    if not isinstance(value, cls) or (is_exact and value.tolist() != data):
        raise Invalid(f"expected the data of a {cls.__name__}")
    return value


@contextmanager
def _storing(value: Any, refusal: type[Exception]) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        reason = " ".join(str(error).split())[:200]
        raise refusal(f"this {type(value).__name__} cannot be stored: {reason}") from error


def checksum(value: Any) -> int:
    """Changes with the cells, labels and types. It is only valid in this process."""
    if _package(value) == "numpy":
        if not value.dtype.hasobject:
            return hash((value.shape, value.dtype, zlib.crc32(value.ravel().view("u1"))))
        cells = value.ravel().tolist()
        return hash((value.shape, *(it if type(it) is str else repr(it) for it in cells)))
    axes = getattr(value, "axes", [])
    columns = [it for _, it in value.items()] if value.ndim == 2 else [value]
    labels = [it.names for it in axes], [it.dtype for it in columns], getattr(value, "attrs", None)
    cells = (it.array for it in columns)
    arrays = (sys.modules["numpy"].asarray(getattr(it, "asi8", it)) for it in (*axes, *cells))
    return hash((repr(labels), *(it.name for it in columns), *map(checksum, arrays)))


def _verify(value: Any, restored: Any) -> None:
    if type(value) is not type(restored):
        raise CodecError("its class is not supported")
    if kind := {"DataFrame": "frame", "Series": "series"}.get(type(value).__name__):
        compare = getattr(import_module("pandas.testing"), f"assert_{kind}_equal")
        compare(value, restored, check_exact=True, check_index_type=True)
    elif hasattr(value, "equals") and not value.equals(restored):
        raise CodecError("its values would change")


def _describe(value: Any, write: Convert, is_readable: bool) -> Any:
    if type(value) in (str, int, float, bool, type(None)):
        try:
            return json_form(value) if is_readable else value
        except Invalid:
            return {"python": write(value)}
    if type(value) is list:
        return [_describe(it, write, is_readable) for it in value]
    if not is_tabular(value):
        return {"python": write(value)}
    if is_readable and (cells := _readable_cells(value)) is not None:
        kind = "array" if isinstance(value, sys.modules["numpy"].ndarray) else "scalar"
        is_json = value.dtype.kind in "biumM"
        return {f"{kind}[{value.dtype}]": cells if is_json else _describe(cells, write, True)}
    kind, *parts = _numpy_parts(value) if _package(value) == "numpy" else _pandas_parts(value)
    parts = _describe(parts, write, is_readable)
    if is_readable and kind == "DataFrame":  # `sensitive` finds a column by its name.
        named = dict(zip(value.columns, parts[0], strict=True))
        if len(named) == len(parts[0]) and all(type(it) is str for it in named):
            parts[0] = {"columns": named}
    return {kind: parts}


def _readable_cells(value: Any) -> Any:
    """Returns the cells of a NumPy value if they and its type restore it. `None` is NaN."""
    np = sys.modules["numpy"]
    if not (type(value) is np.ndarray or isinstance(value, np.generic)):
        return None
    array, dtype = np.asarray(value), value.dtype
    if 0 in array.shape[:-1] or dtype.metadata:
        return None
    if dtype.kind == "f" and dtype.itemsize <= 8:
        is_nan = np.isnan(array)
        return (np.where(is_nan, None, array) if array.ndim and is_nan.any() else array).tolist()
    if dtype.kind in "mM":
        return array.astype(str if dtype.kind == "M" else "int64").tolist()
    return array.tolist() if dtype.kind in "biuU" else None


def _numpy_parts(value: Any) -> list[Any]:
    np = sys.modules["numpy"]
    if isinstance(value, np.generic):
        return ["scalar", np.asarray(value)]
    if type(value) is not np.ndarray:
        raise CodecError(f"{type(value).__name__} is not supported")
    if value.dtype.kind == "O":
        return ["objects", list(value.shape), value.ravel().tolist()]
    if value.dtype.kind not in _RAW_KINDS or value.dtype.metadata:
        raise CodecError(f"the type {value.dtype} is not supported")
    return ["bytes", list(value.shape), value.dtype.str, base64.b64encode(value.tobytes()).decode()]


def _cells(column: Any) -> Any:
    return column.to_numpy() if _package(column.dtype) == "numpy" else column.array


def _pandas_parts(value: Any) -> list[Any]:
    pd = sys.modules["pandas"]
    match kind := type(value).__name__:
        case "DataFrame":
            columns = [_cells(it) for _, it in value.items()]
            return [kind, columns, value.index, value.columns, value.attrs]
        case "Series":
            return [kind, _cells(value), value.index, value.name, value.attrs]
        case "RangeIndex":
            return [kind, value.start, value.stop, value.step, value.name]
        case "MultiIndex":
            return [kind, list(value.levels), list(value.codes), list(value.names)]
        case "DatetimeIndex" | "TimedeltaIndex":
            if value.freq != pd.tseries.frequencies.to_offset(value.freqstr):
                raise CodecError("a custom frequency is not supported")
            return [kind, _cells(value), value.freqstr, value.name]
        case "Index" | "CategoricalIndex" | "IntervalIndex" | "PeriodIndex":
            return ["Index", _cells(value), value.name]
        case "Categorical":
            return [kind, value.codes, value.categories, value.ordered]
        case "DatetimeArray" | "Timestamp" if value.tz:
            return ["zoned", value.tz_convert(None), _in_zone(value.tz)]
        case "Timestamp" | "Timedelta" | "DatetimeArray":
            return [kind, value.to_numpy()]
        case "Period":
            return [kind, value.ordinal, value.freqstr]
        case "Interval":
            return [kind, value.left, value.right, value.closed]
        case "NAType" | "NaTType":
            return [kind.removesuffix("Type")]
    if not isinstance(value, pd.api.extensions.ExtensionArray):
        raise CodecError(f"{kind} is not supported")
    cells, dtype = value.to_numpy(dtype=object).tolist(), value.dtype
    if isinstance(dtype, pd.StringDtype):
        return ["strings", cells, dtype.storage, dtype.na_value]
    return ["extension", cells, str(dtype)]


def _in_zone(zone: Any) -> Any:
    """Returns the name of a `pytz` zone, or else a time, whose zone the codec stores."""
    if _package(zone) not in ("datetime", "zoneinfo") and not getattr(zone, "zone", None):
        raise CodecError(f"the time zone {zone} is not supported")
    return getattr(zone, "zone", None) or datetime(2000, 1, 1, tzinfo=zone)


def _build(stored: Any, read: Convert) -> Any:
    if type(stored) is not dict:
        return [_build(it, read) for it in stored] if type(stored) is list else stored
    [(kind, parts)] = stored.items()
    if kind == "python":
        return read(parts)
    if kind == "columns":
        return [_build(it, read) for it in parts.values()]
    np = import_module("numpy")
    if kind.endswith("]"):
        array = np.array(_build(parts, read), kind.partition("[")[2][:-1])
        return array[()] if kind.startswith("scalar") else array
    match built := [kind, *_build(parts, read)]:
        case "scalar", array:
            return array[()]
        case "objects", shape, cells:
            return np.fromiter(cells, object, len(cells)).reshape(shape)
        case "bytes", shape, dtype, data:
            return np.frombuffer(base64.b64decode(data), dtype).reshape(shape).copy()
    return _build_pandas(import_module("pandas"), built)


def _build_pandas(pd: Any, parts: Any) -> Any:
    match parts:
        case "DataFrame", columns, index, names, attrs:
            numbered = {n: pd.Series(it, dtype=it.dtype) for n, it in enumerate(columns)}
            frame = pd.DataFrame(numbered, index=range(len(index)))
            frame.index, frame.columns, frame.attrs = index, names, attrs
            return frame
        case "Series", cells, index, name, attrs:
            series = pd.Series(cells, index, cells.dtype, name)
            series.attrs = attrs
            return series
        case "RangeIndex", start, stop, step, name:
            return pd.RangeIndex(start, stop, step, name=name)
        case "MultiIndex", levels, codes, names:
            return pd.MultiIndex(levels, codes, names=names)
        case "DatetimeIndex" | "TimedeltaIndex" as kind, cells, frequency, name:
            return getattr(pd, kind)(cells, freq=frequency, name=name)
        case "Index", cells, name:
            return pd.Index(cells, dtype=cells.dtype, name=name, tupleize_cols=False)
        case "Categorical", codes, categories, is_ordered:
            return pd.Categorical.from_codes(codes, categories, is_ordered)
        case "zoned", utc, zone:
            zone = import_module("pytz").timezone(zone) if type(zone) is str else zone.tzinfo
            return utc.tz_localize("UTC").tz_convert(zone)
        case "DatetimeArray", cells:
            return pd.array(cells)
        case "Timestamp" | "Timedelta" | "Interval" as kind, *arguments:
            return getattr(pd, kind)(*arguments)
        case "Period", ordinal, frequency:
            return pd.Period(ordinal=ordinal, freq=frequency)
        case ["NA" | "NaT" as kind]:
            return getattr(pd, kind)
        case "strings", cells, storage, missing:
            options = {} if missing is pd.NA else {"na_value": missing}  # New in pandas 2.3.
            return pd.array(cells, pd.StringDtype(storage, **options))
        case "extension", cells, dtype:
            return pd.array(cells, dtype)
    raise CodecError(f"cannot restore a {parts[0]}; upgrade the SDK")

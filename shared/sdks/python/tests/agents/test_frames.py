"""Data frames in a run's context."""

import asyncio
import json
import re
from datetime import date
from decimal import Decimal
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest
from test_contexts import use

from standfast import StepFailed
from standfast._codec import frames
from standfast._own_data.objects import Reader, Writer
from standfast.errors import CodecError
from standfast.testing import crash_test, run_task
from world import World

np, pd = import_module("numpy"), import_module("pandas")  # pandas has no type annotations.


def sales() -> Any:
    days = pd.date_range("2026-10-24", periods=3, tz="Europe/Berlin", unit="ns")
    columns = {
        "count": np.array([1, 2, 2**63], "uint64"),
        "price": [0.1 + 0.2, -0.0, np.nan],
        "name": ["tea", None, "é"],
        "note": pd.array(["a", None, ""], "string"),
        "stock": pd.array([2**60 + 1, None, 0], "Int64"),
        "band": pd.cut([1, 5, 9], 2),
        "at": days + pd.Timedelta(1),
        "month": pd.period_range("2026-01", periods=3, freq="M"),
        "wait": pd.to_timedelta([1, None, 3], "s"),
        "mixed": [Decimal("1.50"), {"on": date(2026, 1, 2)}, np.arange(2)],
        7: [pd.NaT, pd.NA, days[0]],
    }
    frame = pd.DataFrame(columns, index=days)
    frame.attrs["unit"] = "kg"
    return frame


def test_values_are_restored_exactly() -> None:
    frame = sales()
    grouped = frame.groupby(["name", "band"], observed=True).agg({"price": ["sum", "max"]})
    tables = [frame, frame[:0], frame[[]], frame[["name", "name"]], frame.T, grouped]
    others = [frame.price, frame.price.sum(), frame.columns, np.eye(2, dtype="float32")]
    for value in [*tables, pd.DataFrame(), *others]:
        stored = json.dumps(Writer().write([value, value]), allow_nan=False)
        restored, alias = Reader().read(json.loads(stored))
        assert (repr(restored), restored is alias) == (repr(value), True)
        assert frames.checksum(restored) == frames.checksum(value)


def test_other_values_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    strict = sales().set_flags(allows_duplicate_labels=False)
    for value in (pd.DataFrame([object()]), strict, np.ma.array([1]), sales().groupby("name")):
        with pytest.raises(CodecError, match="cannot be stored"):
            Writer().write(value)
    monkeypatch.setattr(frames, "STORED_BYTES_MAX", 10)
    with pytest.raises(CodecError, match="keep it in a file"):
        Writer().write(sales())


def test_a_frame_survives_every_crash(world: World) -> None:
    async def run(_: str) -> Any:
        await use("load", tables := dict[str, Any](), lambda it: it.update(sales=sales()))
        return await use("show", tables, lambda it: it["sales"].to_csv())

    assert crash_test(world.task(run), {"prompt": ""}).output == sales().to_csv()


def test_an_approval_covers_a_frame_by_its_digest(world: World) -> None:
    async def run(_: str) -> None:
        deps = SimpleNamespace(sales=sales(), tables={"q1": sales()}, weights=np.ones(2))

        async def send(deps: Any) -> Any:
            return deps.sales.price.sum(), len(deps.tables), deps.weights[0]

        await use("send", deps, send, approval=True)

    card = world.hold(world.start(run, ""), "approval")["question"]["asked"]["card"]
    for name in ("sales", "q1", "weights"):
        assert re.search(rf"{name}\W+a (DataFrame|ndarray) \([0-9a-f]+\)", str(card))


def test_a_change_in_place_fails_the_first_run(world: World) -> None:
    async def rename(tables: Any) -> None:
        tables["big"].columns = ["b"]

    async def assign(tables: Any) -> None:
        tables["big"].iloc[100_000, 0] = -1

    async def run(_: str) -> None:
        tables, both = {"big": pd.DataFrame({"a": range(200_000)})}, asyncio.Barrier(2)

        async def extend(tables: Any) -> None:
            await both.wait()
            tables["new"] = pd.DataFrame({"a": [1]})
            await asyncio.sleep(0)  # The frame is stored here, because another tool is running.
            tables["new"]["b"] = 2
            await both.wait()

        async def wait(_: Any) -> None:
            await both.wait()
            await both.wait()

        for tools in ([rename], [assign], [extend, wait]):
            calls = (use(it.__name__, tables, it) for it in tools)
            error = (await asyncio.gather(*calls, return_exceptions=True))[0]
            assert isinstance(error, StepFailed) and "changed in place" in str(error)

    run_task(world.task(run), {"prompt": ""})

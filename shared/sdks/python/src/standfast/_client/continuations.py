"""Follows a task through `continue_as_new`."""

from __future__ import annotations

import contextlib
import itertools
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, TypeVar

from ..errors import ApiError, StandfastError
from ..types import Effect, InboxItem, StreamEvent, Task
from .operations import Operations

CONTINUED_AS = "$continued_as"

GENERATIONS_MAX = 100
"""Chunks are read task by task, so a stream looks back no further than this."""

T = TypeVar("T", bound=Mapping[str, Any])


def successor(output: Any) -> str | None:
    """Returns the ID of the task that continues the one with this output."""
    found = output.get(CONTINUED_AS) if isinstance(output, dict) and len(output) == 1 else None
    return found if isinstance(found, str) else None


class Chain:
    """A task and its successors.

    It remembers no later task, because retention may delete that and a rewind may replace it.
    """

    def __init__(self, operations: Operations, task: str) -> None:
        self._operations, self._first = operations, task

    async def latest(self) -> str:
        return (await self._operations._masked_status(self._first))["task"]

    async def send(self, command: Callable[..., Awaitable[T]], task: str, **fields: Any) -> T:
        """Follows a stored chain of detached tasks, along which the server does not forward."""
        while True:
            try:
                response = await command(task=task, **fields)
            except ApiError as error:
                if error.status != 409 or not (later := await self._later_than(task)):
                    raise
            else:
                has_ended = response.get("state") == "completed"
                if not has_ended or not (later := await self._later_than(task)):
                    return response
            task = later

    async def _later_than(self, task: str) -> str | None:
        try:
            latest = await self.latest()
        except ApiError:  # A caller may be allowed to signal a task but not to read it.
            return None
        return None if latest == task else latest

    async def holds(self) -> list[InboxItem]:
        task = await self._operations.get(await self.latest())
        items: list[InboxItem] = []
        for hold in task["holds"]:
            item = InboxItem(
                task=task["id"],
                kind=task["kind"],
                goal=task["goal"],
                owner=task["owner"],
                hold=hold,
            )
            if hold["reason"] in ("approval", "input"):
                if not (
                    question := await _found(self._operations.question(task["id"], hold["step"]))
                ):
                    continue  # It has just been answered.
                item["question"] = question
            items.append(item)
        return items

    async def effects(
        self, generations: int | None, children: bool, missing_ok: bool
    ) -> list[Effect]:
        effects: list[Effect] = []
        chains = deque([await self.latest()])
        while chains:
            id: str | None = chains.popleft()
            start = len(effects)
            for count in itertools.count():
                if not id or count == generations:
                    break
                if not (task := await _found(self._operations.get(id))):
                    self._miss(id, missing_ok)
                    break
                own = [effect async for effect in self._operations.effects(id)]
                named: list[Effect] = [{**it, "task": id} for it in own]
                effects[start:start] = own if id == self._first else named
                if children:
                    chains += [child async for child in self._children(id, missing_ok)]
                id = task["lineage"].get("previous") if "lineage" in task else None
        return effects

    async def _children(self, task: str, missing_ok: bool) -> AsyncGenerator[str, None]:
        """Yields the latest generation of each task that the task's steps have started."""
        async for child in self._operations.children(task):
            if found := await _found(self._operations.get(child["id"])):
                lineage = found.get("lineage")
                yield lineage.get("latest", found["id"]) if lineage else found["id"]
            elif child["state"] != "cancelled":  # It may never have been created.
                self._miss(child["id"], missing_ok)

    def _miss(self, task: str, missing_ok: bool) -> None:
        if not missing_ok:
            raise StandfastError(
                f"the effects of task {self._first} include those of {task}, which was deleted or "
                "which you cannot view; pass `missing_ok=True` to list the others"
            )

    async def stream(self, after: int | None) -> AsyncGenerator[StreamEvent, None]:
        """Joins the tasks' streams. Only the last one's `end` event is passed on."""
        task, missing = self._first, None
        # A rewind returns to an earlier task, whose chunks must not be repeated.
        positions = {task: after}
        while True:
            try:
                events = self._operations.stream(task, positions.get(task))
                async with contextlib.aclosing(events):
                    async for event in events:
                        positions[task] = event["id"]
                        if task != self._first:
                            event["task"] = task
                        if event["type"] != "end":
                            yield event
                following, has_gap = await self._following(await self._operations.get(task))
            except ApiError as error:
                # A chain that leads to the same unreadable task again would never end.
                if error.status != 404 or task in (missing, following := await self.latest()):
                    raise
                has_gap, missing = True, task
            if not following:
                yield event
                return
            task = following
            if has_gap and task not in positions:
                yield {"type": "gap", "id": 0, "task": task}
            if len(positions) > GENERATIONS_MAX:
                del positions[next(it for it in positions if it != self._first)]

    async def _following(self, ended: Task) -> tuple[str | None, bool]:
        """Returns the task to stream next, and whether that may skip any."""
        lineage = ended.get("lineage")
        if not lineage or (latest := lineage.get("latest", ended["id"])) == ended["id"]:
            result = await self._operations._masked_status(ended["id"], follow=False)
            return successor(result.get("output")), False
        if not (following := lineage.get("next")):  # A rewind has replaced it.
            return latest, True
        if following != latest:
            newest = await self._operations.get(latest)
            if newest["lineage"]["generation"] - lineage["generation"] > GENERATIONS_MAX:
                return latest, True
        return following, False


async def _found(request: Awaitable[T]) -> T | None:
    try:
        return await request
    except ApiError as error:
        if error.status != 404:
            raise
        return None

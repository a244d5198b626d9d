"""Builds a random program from a seed, as a tree from which each language's source is written.

Every program can finish: a call that never ends is placed only where something cancels or
abandons it, and the driver sends more signals than the program can consume.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

SIGNALS = ("a", "b")
HOUR_MS = 3_600_000
#: Every program whose seed is a multiple of this ends with a construct that is refused.
REFUSAL_EVERY = 5

#: Constructs that can be left out, for an SDK that lacks them.
FEATURES = (
    "cleanup",
    "interruption",
    "shared-semaphores",
    "signals",
    "threads",
    "timeouts",
    "timers",
)

STEPS = ["named", "named", "identical", "lambda", "lambda"]
STYLES = {
    "async": {
        "step": [*STEPS, *STEPS, "partial", "method", "volatile", "blocking", "to_thread"],
        "own": ["closure", "variable", "method"],
        "all": ["gather", "settled", "group", "wait", "pool", "queue", *["as_completed"] * 3],
        "race": ["wait", "wait", "as_completed"],
        "timeout": ["timeout", "wait_for", "wait"],
        "resume": ["wait", "shield"],
    },
    "sync": {
        "step": [*STEPS, "partial", "method", "volatile", "blocking"],
        "own": ["closure", "variable", "method"],
        "all": ["parallel"],
        "race": ["race"],
    },
    "typescript": {
        "step": STEPS,
        "all": ["all", "settled", "pool"],
        "race": ["race", "race", "any"],
        "timeout": ["signal"],
        "resume": ["race"],
    },
}

#: Further leaves of a dialect: `draw` reads the clock and random numbers, and `own` is a closure or
#: method that changes the task's own data.
LEAVES = {"async": ["draw", "own"] * 2, "sync": ["draw", "own"] * 2}

#: The constructs that each dialect refuses, with a part of the error.
_PYTHON_REFUSALS = {
    "approved-closure": "cannot have an `approval`",
    "client": "cannot use a client",
    "decorator": "pass them by keyword",
    "unstorable-argument": "cannot encode work.ms",
    "unstorable-change": "cannot be recorded",
}
REFUSALS = {
    "async": _PYTHON_REFUSALS
    | dict.fromkeys(("branch", "sibling"), "would end without")
    | {"unawaited": "never awaited"},
    "sync": _PYTHON_REFUSALS | {"thread": "was called from a thread"},
}


@dataclass
class Node:
    kind: str
    #: Unique within the program. With the path of loop and branch indices, it names a call.
    site: int
    children: list[Node] = field(default_factory=list)
    style: str = ""
    #: A latency, a delay or a timeout.
    ms: int = 0
    #: How often a loop or a fan-out runs each child.
    times: int = 1
    #: The size of a fan-out's semaphore, or 0 for none.
    limit: int = 0
    #: Whether a step fails `never`, `once` or `always`.
    fails: str = "never"
    signal: str = ""
    #: Whether the call is passed to its combinator directly, rather than in a helper function.
    is_bare: bool = False
    #: Whether a step's failure is left to an enclosing `catch`.
    raises: bool = False
    #: Whether unfinished branches are cancelled, rather than abandoned.
    cancels: bool = True
    #: Whether the task outlasts a `finally` block, and nothing cancels the call in it.
    must_release: bool = False

    @property
    def is_native(self) -> bool:
        """Whether it waits for a timer or a thread of the language, rather than for the server."""
        return self.kind in ("timer", "timeout") or self.style in ("shield", "to_thread")

    def waits(self, signal: str) -> int:
        """Returns the most signals of this name that the node can consume."""
        return (self.signal == signal) + self.times * sum(it.waits(signal) for it in self.children)

    def walk(self) -> Iterator[Node]:
        yield self
        for child in self.children:
            yield from child.walk()


@dataclass
class Program:
    seed: int
    #: A key of `STYLES`.
    dialect: str
    #: `return`, `refusal`, or how the driver ends the task: `cancel` or `deadline`.
    ending: str
    body: Node


@dataclass(frozen=True)
class Position:
    """What the enclosing constructs allow."""

    #: About how many calls fit here.
    size: int
    is_caught: bool = False
    #: Whether the task waits for this code to unwind, and only the task's end can cancel it.
    is_awaited: bool = True


def generate(language: str, seed: int, without: Sequence[str]) -> Program:
    random = Random(seed)
    dialect = random.choice(["async"] * 4 + ["sync"]) if language == "python" else language
    return Generator(random, dialect, without).program(seed)


class Generator:
    def __init__(self, random: Random, dialect: str, without: Sequence[str]) -> None:
        self.random, self.dialect, self.styles = random, dialect, STYLES[dialect]
        self.features = set(FEATURES) - set(without)
        if dialect == "sync":
            self.features -= {"shared-semaphores", "timeouts", "timers"}
        self.sites = itertools.count(1)

    def program(self, seed: int) -> Program:
        parts = [self.block(Position(self.random.randint(3, 9)))]
        if "shared-semaphores" in self.features and self.chance(0.1):
            parts.insert(0, self.node("shared", [self.step(Position(1))]))
        for signal in SIGNALS:
            if waits := sum(part.waits(signal) for part in parts):
                parts.append(self.node("drain", style=signal, limit=waits))
        if (refusals := sorted(REFUSALS.get(self.dialect, ()))) and seed % REFUSAL_EVERY == 0:
            refused = self.node("refused", style=self.random.choice(refusals))
            return Program(seed, self.dialect, "refusal", self.node("sequence", [*parts, refused]))
        body = self.node("sequence", [*parts, self.node("gate")])
        if "cleanup" in self.features and self.chance(0.2):
            body = self.node("finally", [body], must_release=True)
            return Program(seed, self.dialect, self.random.choice(["cancel", "deadline"]), body)
        return Program(seed, self.dialect, "return", body)

    def node(self, kind: str, children: Sequence[Node] = (), **fields: Any) -> Node:
        node = Node(kind, next(self.sites), list(children))
        if kind in self.styles:
            node.style = self.random.choice(self.styles[kind])
        return replace(node, **fields)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def latency(self) -> int:
        return self.random.choice([0, 0, 5, 20, 60, 150])

    def delay(self) -> int:
        return self.random.choice([1, 20, 80, 200, 400])

    def block(self, at: Position) -> Node:
        if at.size <= 1:
            return self.leaf(at)
        choices = [self.sequence] * 4 + [self.all] * 5 + [self.race] * 3
        choices += [self.loop, self.catch, self.scope]
        if self.dialect != "sync":
            choices += [self.background]
        if self.dialect != "sync" and "signals" in self.features:
            choices += [self.resume]
        if "timeouts" in self.features:
            choices += [self.timeout] * 3
        if "cleanup" in self.features:
            choices += [self.finally_]
        return self.random.choice(choices)(at)

    def leaf(self, at: Position) -> Node:
        kinds = ["step"] * 10 + ["sleep", "value", "child"]
        kinds += ["signal"] * 4 * ("signals" in self.features)
        kinds += ["interruptible"] * ("interruption" in self.features)
        kinds += ["timer"] * ("timers" in self.features)
        kind = self.random.choice(kinds + LEAVES.get(self.dialect, []))
        if kind == "step":
            return self.step(at)
        if kind == "signal":
            return self.wait(ms=self.delay() if self.chance(0.25) else 0)
        return self.node(kind, ms=self.delay() if kind in ("sleep", "timer") else self.latency())

    def step(self, at: Position) -> Node:
        raises = at.is_caught and self.chance(0.3)
        fails = "always" if raises else self.random.choice(["never"] * 8 + ["once", "always"])
        node = self.node("step", ms=self.latency(), fails=fails, raises=raises)
        if node.style == "to_thread" and "threads" not in self.features:
            node.style = "named"
        return node

    def wait(self, **fields: Any) -> Node:
        return self.node("signal", signal=self.random.choices(SIGNALS, [4, 1])[0], **fields)

    def branch(self, at: Position) -> Node:
        node = self.block(at)
        is_call = node.kind in ("step", "sleep", "value", "child", "interruptible")
        node.is_bare = is_call and (node.fails != "always" or node.raises) and self.chance(0.5)
        return node

    def contender(self, at: Position) -> Node:
        """Returns a branch that may lose a race or time out, and so need not end."""
        roll = self.random.random()
        if roll < 0.3 and "signals" in self.features:
            return self.wait(is_bare=True)
        if roll > 0.75:
            kind = "endless" if roll > 0.87 and "interruption" in self.features else "never"
            return self.node(kind, is_bare=self.chance(0.5))
        return self.branch(at)

    def sequence(self, at: Position) -> Node:
        first = self.random.randint(1, at.size - 1)
        sizes = (first, at.size - first)
        return self.node("sequence", [self.block(replace(at, size=size)) for size in sizes])

    def loop(self, at: Position) -> Node:
        return self.node("loop", [self.block(replace(at, size=at.size // 2))], times=2)

    def scope(self, at: Position) -> Node:
        return self.node("scope", [self.block(replace(at, size=at.size - 1))])

    def catch(self, at: Position) -> Node:
        return self.node("catch", [self.block(replace(at, is_caught=True, size=at.size - 1))])

    def finally_(self, at: Position) -> Node:
        body = self.block(replace(at, size=at.size - 1))
        return self.node("finally", [body], ms=self.latency(), must_release=at.is_awaited)

    def all(self, at: Position) -> Node:
        width = self.random.randint(2, min(at.size, 4))
        node = self.node("all", limit=self.random.choice([0, 0, 0, 1, 2]))
        joins = node.style in ("settled", "parallel") or (
            node.style == "group" and not at.is_caught
        )
        inner = Position(max(at.size // width, 2 * self.chance(0.5)), at.is_caught)
        inner = replace(inner, is_awaited=at.is_awaited and joins)
        # Copies of one helper are the hardest branches to tell apart.
        node.times = width if self.chance(0.5) else 1
        node.children = [self.branch(inner) for _ in range(width // node.times)]
        return node

    def race(self, at: Position) -> Node:
        node = self.node("race", cancels=self.dialect == "sync" or self.chance(0.6))
        inner = Position(at.size // 2, at.is_caught and node.style != "any", is_awaited=False)
        timer = self.node("sleep", ms=self.delay(), is_bare=True)
        node.children = [timer if self.chance(0.5) else self.branch(inner), self.contender(inner)]
        taken = {it.signal for it in node.children}
        if "signals" in self.features and "b" not in taken and self.chance(0.15):
            node.children.append(self.node("signal", signal="b", is_bare=True))
        self.random.shuffle(node.children)
        return node

    def timeout(self, at: Position) -> Node:
        inner = Position(at.size - 1, at.is_caught, is_awaited=False)
        if self.chance(0.2):
            return self.node("timeout", [self.branch(inner)], ms=HOUR_MS)
        cancels = self.chance(0.7)
        return self.node("timeout", [self.contender(inner)], ms=self.delay(), cancels=cancels)

    def background(self, at: Position) -> Node:
        """Starts a branch, does other work, and then awaits or cancels the branch."""
        size, cancels = at.size // 2, self.chance(0.5)
        inner = Position(size, is_awaited=False)
        started = self.contender(inner) if cancels else self.branch(inner)
        children = [started, self.block(replace(at, size=size))]
        return self.node("background", children, cancels=cancels)

    def resume(self, at: Position) -> Node:
        """Races a wait against a timer, and awaits it again later if it lost."""
        children = [self.wait(is_bare=True), self.block(replace(at, size=at.size - 1))]
        node = self.node("resume", children, ms=self.delay())
        if node.style == "shield" and "timeouts" not in self.features:
            node.style = "wait"
        return node

"""Writes a program as a Python module, async or synchronous."""

from __future__ import annotations

from textwrap import indent

from grammar import Node, Program

HEADER = """\
import asyncio
from asyncio import FIRST_COMPLETED
from functools import partial

from python_steps import *
from standfast import Expired, StepFailed, scope
from standfast{module} import run_step, sleep, uuid, wait_for_signal
from standfast.sync import parallel, race
"""
CANCEL = "task.cancel()"

#: The code of each refused construct. The step of `effect` must never run.
REFUSED = {
    "approved-closure": '{await_}run_step("own", lambda: perform(effect, 0), approval=True)',
    "branch": "asyncio.create_task(much_later(effect))\nreturn",
    "client": 'app.client.start("child", {{"call": effect, "ms": 0}})',
    "decorator": "{await_}decorated(effect)",
    "sibling": "await caught_gather(much_later(effect))\nreturn",
    "thread": "in_own_thread(lambda: work_blocking(effect, 0, 'never'))",
    "unawaited": "work(effect, 0)\nreturn",
    "unstorable-argument": "{await_}work(effect, object())",
    "unstorable-change": 'held = []\n{await_}run_step("own", lambda: held.append(object()))',
}


def python_source(program: Program) -> str:
    writer = Writer(program.dialect == "async")
    writer.define("main", program.body)
    header = HEADER.format(module="" if writer.is_async else ".sync")
    return "\n\n".join([header, *writer.functions])


def label(node: Node) -> str:
    return f'f"{{at}}/{node.site}"'


def nest(*lines: str) -> str:
    return indent("\n".join(lines), "    ")


class Writer:
    def __init__(self, is_async: bool) -> None:
        self.is_async = is_async
        self.await_ = "await " if is_async else ""
        self.functions: list[str] = []

    def define(self, name: str, node: Node) -> str:
        keyword = "async def" if self.is_async else "def"
        self.functions.append(f"{keyword} {name}(t, at):\n{nest(self.statement(node))}\n")
        return name

    def branch(self, node: Node) -> str:
        """Returns an expression that makes a call, or calls a new helper function."""
        if node.is_bare:
            return self.call(node)
        return f"{self.define(f'branch_{node.site}', node)}(t, at)"

    def call(self, node: Node) -> str:
        arguments = f'{label(node)}, {node.ms}, "{node.fails}"'
        perform = "perform" if self.is_async else "perform_blocking"
        match node.kind, node.style:
            case "step", "named":
                return f"work({arguments})"
            case "step", "blocking":
                return f"work_blocking({arguments})"
            case "step", "to_thread":
                return f"asyncio.to_thread(work_blocking.blocking, {arguments})"
            case "step", "volatile":
                return f'run_step("own", volatile({arguments}), retry=RETRY)'
            case "step", "identical":
                return f'work(t.anyone, 20, "{node.fails}")'
            case "step", "lambda":
                return f'run_step("own", lambda: {perform}({arguments}), retry=RETRY)'
            case "step", "partial":
                return f'run_step("own", partial({perform}, {arguments}), retry=RETRY)'
            case "step", "method":
                return f'run_step("own", Job({arguments}).run, retry=RETRY)'
            case "interruptible", _:
                return f"talk({label(node)}, {node.ms})"
            case "endless", _:
                return f"talk({label(node)}, 3_600_000)"
            case "child", _:
                return f"child({label(node)}, {node.ms})"
            case "sleep", _:
                return f'sleep("{node.ms}ms")'
            case "timer", _:
                return f"asyncio.sleep({node.ms / 1000})"
            case "value", _:
                return "uuid()"
            case "never", _:
                return 'wait_for_signal("never")'
            case "signal", _:
                timeout = f', timeout="{node.ms}ms"' if node.ms else ""
                return f'wait_for_signal(t.asks("{node.signal}"){timeout})'
        raise ValueError(node)

    def statement(self, node: Node) -> str:
        if write := getattr(self, f"write_{node.kind}", None):
            return "\n".join(write(node))
        line = f"t.got({label(node)}, {self.await_}{self.call(node)})"
        if node.kind == "step":
            line = f't.note("calls", {label(node)})\n{line}'
        if node.fails == "always" and not node.raises:
            error = "StepFailed"
        elif node.kind == "signal" and node.ms:
            error = "Expired"
        else:
            return line
        return f"try:\n{nest(line)}\nexcept {error} as error:\n    t.got({label(node)}, error)"

    def write_sequence(self, node: Node) -> list[str]:
        return [self.statement(child) for child in node.children]

    def write_loop(self, node: Node) -> list[str]:
        name = self.define(f"round_{node.site}", node.children[0])
        return [f"for n in range({node.times}):", f'    {self.await_}{name}(t, f"{{at}}.{{n}}")']

    def write_scope(self, node: Node) -> list[str]:
        return [f'with scope("s{node.site}"):', nest(*self.write_sequence(node))]

    def write_shared(self, node: Node) -> list[str]:
        return ["async with SHARED:", nest(*self.write_sequence(node))]

    def write_catch(self, node: Node) -> list[str]:
        body = nest(*self.write_sequence(node))
        return ["try:", body, "except* StepFailed:", f'    t.note("caught", {label(node)})']

    def write_finally(self, node: Node) -> list[str]:
        return [
            f't.got({label(node)} + "+", {self.await_}work({label(node)} + "+", 0, "never"))',
            f't.note("entered", {label(node)})',
            "try:",
            nest(*self.write_sequence(node)),
            "finally:",
            f"    t.got({label(node)}, {self.await_}release({label(node)}, {node.ms}))",
        ]

    def write_draw(self, node: Node) -> list[str]:
        return [f't.note("drew", {label(node)} + draw())']

    def write_own(self, node: Node) -> list[str]:
        """The oracle checks the result that the step has left in the task's data."""
        own, work = f"own_{node.site}", f"perform_blocking({label(node)}, {node.ms}, 'never')"
        match node.style:
            case "closure":
                lines = [
                    f"{own} = []",
                    f'{self.await_}run_step("own", lambda: {own}.append({work}), retry=RETRY)',
                ]
            case "variable":
                lines = [
                    f"{own} = None",
                    "def assign():",
                    nest(f"nonlocal {own}", f"{own} = [{work}]"),
                ]
                lines.append(f'{self.await_}run_step("own", assign, retry=RETRY)')
            case _:
                lines = [
                    f"{own} = []",
                    f"{self.await_}Notebook({own}).add({label(node)}, {node.ms})",
                ]
        return [*lines, f"[result] = {own}", f"t.got({label(node)}, result)"]

    def write_refused(self, node: Node) -> list[str]:
        code = REFUSED[node.style].format(await_=self.await_)
        lines = ['effect = f"{at}/effect"', 't.note("refusing", at)', code]
        return [*lines, f"{self.await_}work(effect, 0)"]

    def write_drain(self, node: Node) -> list[str]:
        wait = f'{self.await_}wait_for_signal(t.asks("{node.style}"))'
        return [f"while t.got({label(node)}, {wait})['number'] < {node.limit}:", "    pass"]

    def write_gate(self, _: Node) -> list[str]:
        return ['t.note("gate", at)', f't.got(at, {self.await_}wait_for_signal("gate"))']

    def write_all(self, node: Node) -> list[str]:
        makers = [f"lambda at: {self.branch(child)}" for child in node.children]
        sites = [child.site for child in node.children] * node.times
        lines = [
            f"makers = [{', '.join(makers)}] * {node.times}",
            f'paths = [f"{{at}}.{{n}}" for n in range({len(sites)})]',
            f'labels = [f"{{path}}/{{site}}" for path, site in zip(paths, {sites})]',
        ]
        calls = "[make(path) for make, path in zip(makers, paths)]"
        if node.limit and self.is_async:
            lines.append(f"room = asyncio.Semaphore({node.limit})")
            calls = "[limited(room, make, path) for make, path in zip(makers, paths)]"
        tasks = f"tasks = dict(zip(map(asyncio.create_task, {calls}), labels))"
        each_done = ["for task in done:", "    t.got(tasks[task], task.result())"]
        match node.style:
            case "parallel":
                branches = f"*map(partial, makers, paths), limit={node.limit or 100}"
                lines.append(f"t.got_all(labels, parallel({branches}))")
            case "gather":
                lines.append(f"t.got_all(labels, await t.gather({calls}))")
            case "settled":
                gather = f"asyncio.gather(*{calls}, return_exceptions=True)"
                lines.append(f"t.got_all(labels, unwrap(await {gather}))")
            case "group":
                lines.append("async with asyncio.TaskGroup() as group:")
                lines.append(f"    tasks = [group.create_task(call) for call in {calls}]")
                lines.append("t.got_all(labels, [task.result() for task in tasks])")
            case "as_completed":
                lines.append(f"for result in asyncio.as_completed({calls}):")
                lines.append("    t.got(None, await result)")
            case "queue":
                lines.append("await consume(t, zip(makers, paths, labels))")
            case "wait":
                lines += [tasks, "done, _ = await asyncio.wait(tasks)", *each_done]
            case "pool":
                wait = "done, pending = await asyncio.wait(pending, return_when=FIRST_COMPLETED)"
                lines += [tasks, "pending = set(tasks)", "while pending:", nest(wait, *each_done)]
        return lines

    def write_race(self, node: Node) -> list[str]:
        branches = [self.branch(child) for child in node.children]
        if node.style == "race":
            return [f"t.got(None, race({', '.join(f'lambda: {it}' for it in branches)}))"]
        lines = [f"tasks = [asyncio.create_task(it) for it in ({', '.join(branches)})]"]
        if node.style == "as_completed":
            body = ["t.got(None, await next(asyncio.as_completed(tasks)))"]
        else:
            body = [
                "done, _ = await asyncio.wait(tasks, return_when=FIRST_COMPLETED)",
                "for task in done:",
                "    t.got(None, task.result())",
            ]
        if not node.cancels:
            return lines + body
        return [*lines, "try:", nest(*body), "finally:", nest("for task in tasks:", nest(CANCEL))]

    def write_timeout(self, node: Node) -> list[str]:
        child, seconds = node.children[0], node.ms / 1000
        branch, expired = self.branch(child), f't.note("timeout", {label(node)})'
        begin = f't.note("timing", {label(node)})'
        if node.style == "wait":
            return [
                begin,
                f"task = asyncio.create_task({branch})",
                f"if (await asyncio.wait([task], timeout={seconds}))[0]:",
                f"    t.got({label(child)}, task.result())",
                "else:",
                nest(expired, *[CANCEL] * node.cancels),
            ]
        if node.style == "wait_for":
            body = [f"t.got({label(child)}, await asyncio.wait_for({branch}, {seconds}))"]
        else:
            body = [f"async with asyncio.timeout({seconds}):"]
            body.append(f"    t.got({label(child)}, await {branch})")
        return [begin, "try:", nest(*body), "except TimeoutError:", nest(expired)]

    def write_background(self, node: Node) -> list[str]:
        started, other = node.children
        task = f"task_{node.site}"
        end = f"{task}.cancel()" if node.cancels else f"t.got({label(started)}, await {task})"
        start = f"{task} = asyncio.create_task({self.branch(started)})"
        # An exception may not leave the branch behind either.
        return [
            start,
            "try:",
            nest(self.statement(other), end),
            "finally:",
            nest(f"{task}.cancel()"),
        ]

    def write_resume(self, node: Node) -> list[str]:
        wait, other = node.children
        task = f"task_{node.site}"
        got = f"t.got({label(wait)}, await {task})"
        lines = [f"{task} = asyncio.create_task({self.call(wait)})"]
        if node.style == "shield":
            first = f"asyncio.wait_for(asyncio.shield({task}), {node.ms / 1000})"
            lines += ["try:", f"    t.got({label(wait)}, await {first})", "except TimeoutError:"]
            return [*lines, nest(self.statement(other), got)]
        timer = f'asyncio.create_task(sleep("{node.ms}ms"))'
        return [
            *lines,
            f"done, _ = await asyncio.wait([{task}, {timer}], return_when=FIRST_COMPLETED)",
            f"if {task} not in done:",
            nest(self.statement(other)),
            got,
        ]

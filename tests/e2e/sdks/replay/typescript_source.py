"""Writes a program as a TypeScript module.

A branch is cancelled by an `AbortSignal` that is passed downwards, or by `race` and `timeout`.
"""

from __future__ import annotations

from textwrap import indent

from grammar import Node, Program

HEADER = """\
import { Expired, race, runStep, scope, sleep, StepFailed, timeout } from "standfast";
import { uuid, waitForSignal } from "standfast";
import { child, perform, release, retry, Semaphore, shared, talk, unwrap, work } from "steps";
import { either, type Trace, withNatives } from "steps";
"""


def typescript_source(program: Program) -> str:
    writer = Writer()
    writer.define("main", program.body)
    return "\n".join([HEADER, *writer.functions])


def label(node: Node) -> str:
    return f"`${{at}}/{node.site}`"


def nest(*lines: str) -> str:
    return indent("\n".join(lines), "  ")


def catching(body: list[str], condition: str, handler: str) -> list[str]:
    check = f"if (!({condition})) throw error;"
    return ["try {", nest(*body), "} catch (error) {", nest(check, handler), "}"]


def has_waits(node: Node) -> bool:
    return any(it.kind in ("signal", "never") for it in node.walk())


def may_be_left(node: Node) -> bool:
    """Whether a task may return while this loser of a native race runs: it must end with a call."""
    outlasts = ("settled", "any")
    return not any(
        it.style in outlasts or it.kind == "background" or (it.kind == "all" and it.limit)
        for it in node.walk()
    )


class Writer:
    def __init__(self) -> None:
        self.functions: list[str] = []

    def define(self, name: str, node: Node) -> str:
        head = f"export async function {name}(t: Trace, at: string, signal?: AbortSignal)"
        self.functions.append(f"{head} {{\n{nest(self.statement(node))}\n}}\n")
        return name

    def branch(self, node: Node, signal: str = "signal") -> str:
        """Returns an expression that makes a call, or calls a new helper function."""
        if node.is_bare:
            return self.call(node, signal)
        helper = f"{self.define(f'branch{node.site}', node)}(t, at, {signal})"
        # Branches that wait for one signal at the same time each need a scope.
        return f"scope(t.branch(at, {node.site}), () => {helper})" if has_waits(node) else helper

    def call(self, node: Node, signal: str = "signal") -> str:
        input = f'{{ call: {label(node)}, ms: {node.ms}, fails: "{node.fails}" }}'
        option = "signal" if signal == "signal" else f"signal: {signal}"
        match node.kind, node.style:
            case "step", "named":
                return f"work({input}, {{ {option} }})"
            case "step", "identical":
                return f'work({{ call: t.anyone, ms: 20, fails: "{node.fails}" }}, {{ {option} }})'
            case "step", "lambda" if node.site % 2:
                closure = f"async (it) => {{ box.value = await perform({input}, it); }}"
                step = f'runStep("own", {closure}, {{ retry, {option} }})'
                return f'((box) => {step}.then(() => box.value))({{ value: "" }})'
            case "step", "lambda":
                return f'runStep("own", (it) => perform({input}, it), {{ retry, {option} }})'
            case "interruptible", _:
                return f"talk({input}, {{ {option} }})"
            case "endless", _:
                return f"talk({{ call: {label(node)}, ms: 3_600_000 }}, {{ {option} }})"
            case "child", _:
                return f"child({input}, {{ {option} }})"
            case "sleep", _:
                return f"sleep({node.ms}, {{ {option} }})"
            case "timer", _:
                return f"new Promise((resolve) => setTimeout(resolve, {node.ms}))"
            case "value", _:
                return "uuid().then(withNatives)"
            case "never", _:
                return f'waitForSignal("never", {{ {option} }})'
            case "signal", _:
                timeout = f"timeout: {node.ms}, " if node.ms else ""
                return f'waitForSignal(t.asks("{node.signal}"), {{ {timeout}{option} }})'
        raise ValueError(node)

    def statement(self, node: Node) -> str:
        if write := getattr(self, f"write_{node.kind}", None):
            return "\n".join(write(node))
        lines = [f"t.got({label(node)}, await {self.call(node)});"]
        if node.kind == "step":
            lines.insert(0, f't.note("calls", {label(node)});')
        if node.fails == "always" and not node.raises:
            lines = catching(lines, "error instanceof StepFailed", f"t.got({label(node)}, error);")
        elif node.kind == "signal" and node.ms:
            lines = catching(lines, "error instanceof Expired", f"t.got({label(node)}, error);")
        return "\n".join(lines)

    def write_sequence(self, node: Node) -> list[str]:
        return [self.statement(child) for child in node.children]

    def write_loop(self, node: Node) -> list[str]:
        name = self.define(f"round{node.site}", node.children[0])
        return [
            f"for (let n = 0; n < {node.times}; n++) await {name}(t, `${{at}}.${{n}}`, signal);"
        ]

    def write_scope(self, node: Node) -> list[str]:
        return [
            f'await scope("s{node.site}", async () => {{',
            nest(*self.write_sequence(node)),
            "});",
        ]

    def write_shared(self, node: Node) -> list[str]:
        return ["await shared.run(async () => {", nest(*self.write_sequence(node)), "});"]

    def write_catch(self, node: Node) -> list[str]:
        caught = f't.note("caught", {label(node)});'
        return catching(self.write_sequence(node), "error instanceof StepFailed", caught)

    def write_finally(self, node: Node) -> list[str]:
        acquire = f"`${{at}}/{node.site}+`"
        return [
            f"t.got({acquire}, await work({{ call: {acquire}, ms: 0 }}, {{ signal }}));",
            f't.note("entered", {label(node)});',
            "try {",
            nest(*self.write_sequence(node)),
            "} finally {",
            f"  t.got({label(node)}, await release({{ call: {label(node)}, ms: {node.ms} }}));",
            "}",
        ]

    def write_drain(self, node: Node) -> list[str]:
        wait = f'await waitForSignal(t.asks("{node.style}"))'
        return [f"while (t.got({label(node)}, {wait}).number < {node.limit});"]

    def write_gate(self, _: Node) -> list[str]:
        return ['t.note("gate", at);', 't.got(at, await waitForSignal("gate"));']

    def write_all(self, node: Node) -> list[str]:
        inner = f"inner{node.site}" if node.style == "all" else "signal"
        makers = ", ".join(f"(at: string) => {self.branch(it, inner)}" for it in node.children)
        sites = [child.site for child in node.children] * node.times
        call = f"makers[n % {len(node.children)}](`${{at}}.${{n}}`)"
        lines = [
            f"const makers = [{makers}];",
            f"const labels = {sites}.map((site, n) => `${{at}}.${{n}}/${{site}}`);",
        ]
        if node.limit:
            lines.append(f"const room = new Semaphore({node.limit});")
            call = f"room.run(() => {call})"
        lines.append(f"const calls = labels.map((_, n) => {call});")
        if node.style == "pool":
            lines += [
                "const pending = new Map(calls.map((it, n) => [n, it.then((v) => [n, v])]));",
                "while (pending.size > 0) {",
                "  const [n, value] = await Promise.race(pending.values());",
                "  pending.delete(n);",
                "  t.got(labels[n], value);",
                "}",
            ]
        elif node.style == "settled":
            lines.append("t.gotAll(labels, unwrap(await Promise.allSettled(calls)));")
        else:
            got = "  t.gotAll(labels, await Promise.all(calls));"
            keep = f"  if (error instanceof StepFailed) t.siblings.push(losers{node.site});"
            lines = [*self.controller(node), *lines]
            lines += ["try {", got, "} catch (error) {", keep, "  throw error;", "}"]
        return ["{", nest(*lines), "}"]

    def write_race(self, node: Node) -> list[str]:
        cancels = node.cancels or not all(map(may_be_left, node.children))
        if cancels and node.style == "race" and node.site % 2:
            functions = ", ".join(f"() => {self.branch(child)}" for child in node.children)
            return [f"t.got(null, await race({functions}));"]
        inner = f"inner{node.site}" if cancels else "signal"
        branches = ", ".join(self.branch(child, inner) for child in node.children)
        race = f"t.got(null, await Promise.{node.style}([{branches}]));"
        if not cancels:
            return [race]
        abort = f"  losers{node.site}.abort();"
        return [*self.controller(node), "try {", nest(race), "} finally {", abort, "}"]

    def write_timeout(self, node: Node) -> list[str]:
        child, timeout = node.children[0], f"timeout{node.site}"
        if node.cancels:
            setup = [f"const {timeout} = AbortSignal.timeout({node.ms});"]
            call, expired = self.branch(child, f"either(signal, {timeout})"), f"{timeout}.aborted"
        else:
            setup, expired = [], "error instanceof Expired"
            call = f"timeout({node.ms}, () => {self.branch(child)})"
        got = f"t.got({label(child)}, await {call});"
        return [
            f't.note("timing", {label(node)});',
            *setup,
            *catching([got], expired, f't.note("timeout", {label(node)});'),
        ]

    def write_background(self, node: Node) -> list[str]:
        started, other = node.children
        promise = f"promise{node.site}"
        start = f"const {promise} = {self.branch(started, f'inner{node.site}')};"
        # A rejection without a handler would fail the task.
        handler = f"{promise}.catch(() => {{}});"
        joins = [] if node.cancels else [f"t.got({label(started)}, await {promise});"]
        body = ["try {", nest(self.statement(other), *joins), "} finally {"]
        abort = f"  losers{node.site}.abort();"
        return [*self.controller(node), start, handler, *body, abort, "}"]

    def write_resume(self, node: Node) -> list[str]:
        wait, other = node.children
        promise, first = f"promise{node.site}", f"first{node.site}"
        return [
            f"const {promise} = {self.call(wait)};",
            f"const {first} = await Promise.race([{promise}, sleep({node.ms}, {{ signal }})]);",
            f"if (!{first}) {{",
            nest(self.statement(other)),
            "}",
            f"t.got({label(wait)}, {first} ?? (await {promise}));",
        ]

    def controller(self, node: Node) -> list[str]:
        return [
            f"const losers{node.site} = new AbortController();",
            f"const inner{node.site} = either(signal, losers{node.site}.signal);",
        ]

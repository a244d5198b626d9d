"""The Pydantic AI coding agent that the browser tests drive. Its model follows a script.

The tests control it through files in the working directory. While `pause` exists, the model stops
in the middle of its first reply. While `broken` exists, `read_file` raises an exception. `summary`
replaces the last reply. AGENT_PACE sets a delay in seconds for each word, for use by hand.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from pydantic_ai import Agent, ModelMessage
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel

from standfast import App, current_attempt
from standfast.pydantic_ai import Durability
from standfast.usage import set_price

PACE = float(os.environ.get("AGENT_PACE", "0"))
SOURCE = '''import re


def slugify(title: str) -> str:
    """Returns a title as part of a URL."""
    words = re.sub(r"[^a-z0-9]+", "-", title.lower())
    return words
'''
EDIT = {"path": "slugify.py", "old": "return words", "new": 'return words.strip("-")'}
Turn = tuple[str, list[tuple[str, dict[str, Any]]]]
TURNS: list[Turn] = [
    (
        "I will read the function and run its tests first.",
        [("read_file", {"path": "slugify.py"}), ("run_tests", {})],
    ),
    (
        "`slugify` replaces the final `!` with a dash and **never trims it**. "
        "Stripping dashes from both ends fixes that.",
        [("edit_file", EDIT)],
    ),
    (
        "Now I will run the tests again and ask for a review.",
        [("run_tests", {}), ("review", {"path": "slugify.py"})],
    ),
    ("The tests pass and the review has no findings.", [("push", {"branch": "fix/slugify"})]),
    ("The release branch has the same bug.", [("push", {"branch": "release/2.4"})]),
]

app = App()
set_price("scripted", input=15, output=75)


async def work(words: float) -> None:
    await asyncio.sleep(PACE * words)


async def script(messages: list[ModelMessage], _: AgentInfo) -> AsyncIterator[Any]:
    turn = sum(message.kind == "response" for message in messages)
    summary = Path("summary")
    last = summary.read_text() if summary.exists() else "Fixed the trailing dash in slugify."
    text, calls = TURNS[turn] if turn < len(TURNS) else (last, [])
    for index, word in enumerate(text.split(" ")):
        yield f" {word}" if index else word
        await work(1)
        while (turn, index) == (0, 4) and Path("pause").exists():
            await asyncio.sleep(0.02)
    for index, (tool, arguments) in enumerate(calls):
        yield {index: DeltaToolCall(tool, json.dumps(arguments))}


@app.step
async def lint(path: str) -> list[str]:
    await work(8)
    return []


@app.step
async def check_types(path: str) -> list[str]:
    await work(14)
    return []


@app.task
async def review(path: str) -> list[str]:
    """Returns the findings for a file."""
    return await lint(path) + await check_types(path)


agent = Agent(
    FunctionModel(stream_function=script, model_name="scripted"),
    model_settings={"max_tokens": 1024},
    tools=[review],
    capabilities=[Durability(stream=True)],
)


@app.step(workspace=True)
async def check_out() -> None:
    await work(10)
    (current_attempt().workspace / "slugify.py").write_text(SOURCE)


@agent.tool_plain(metadata={"standfast": {"retry": 1}})
async def read_file(path: str) -> str:
    await work(4)
    files = {} if Path("broken").exists() else {"slugify.py": SOURCE}
    return files[path]


@agent.tool_plain(metadata={"standfast": {"workspace": True}})
async def edit_file(path: str, old: str, new: str) -> str:
    await work(3)
    file = current_attempt().workspace / path
    file.write_text(file.read_text().replace(old, new))
    return f"Edited {path}."


@agent.tool_plain(metadata={"standfast": {"workspace": True}})
async def run_tests() -> dict[str, int]:
    await work(12)
    attempt = current_attempt()
    if PACE and attempt.step == "run_tests-1" and attempt.number == 1:
        raise ConnectionError("the test database refused the connection")
    failed = int("strip" not in (attempt.workspace / "slugify.py").read_text())
    attempt.log(f"collected 12 items\n{12 - failed} passed, {failed} failed")
    return {"passed": 12 - failed, "failed": failed}


PUSH = {"workspace": True, "effect": "idempotent", "approval": {"evidence": "workspace"}}


@agent.tool_plain(metadata={"standfast": PUSH})
async def push(branch: str) -> str:
    await work(9)
    return f"Pushed to {branch}."


@app.task(lease={"limits": {"usd": 0.5}, "standing": ["push"]})
async def fix_issue(issue: str) -> str:
    await check_out()
    return (await agent.run(issue)).output


if __name__ == "__main__":
    app.run()

"""A coding agent that fixes a repository and asks before it pushes. Run this file for a worker."""

import json
import logging

import model
import repository

from standfast import App, Permanent, Rejected, StepFailed, current_attempt

INSTALL = "python3 -m venv .venv && .venv/bin/pip install --quiet -r requirements.txt"
TEST = ".venv/bin/pytest --quiet"
TURNS_MAX = 30
INSTRUCTIONS = (
    "You fix issues in a Git repository. Read the relevant files, edit them and run the tests. "
    "When they pass, reply with only a one-line commit message."
)

app = App()


@app.step(workspace=True)
async def check_out(url: str) -> list[str]:
    return await repository.clone(url)


@app.step(workspace=True)
async def install(command: str) -> None:
    await repository.check("sh", "-c", command)


@app.step(workspace=True)
async def read_file(path: str) -> str:
    return repository.read(path)


@app.step(workspace=True)
async def edit_file(path: str, old: str, new: str) -> str:
    repository.edit(path, old, new)
    return f"Edited {path}."


@app.step(workspace=True, timeout="10m")
async def run_tests(command: str) -> dict:
    code, output = await repository.run("sh", "-c", command)
    return {"passed": code == 0, "output": output[-4000:]}


@app.step(workspace=True)
async def commit(message: str) -> dict:
    revision = await repository.commit(message)
    await current_attempt().artifact("commit.patch", await repository.git("show", revision))
    files = await repository.git("show", "--format=", "--name-only", revision)
    return {"revision": revision, "files": files.splitlines()}


@app.step(workspace=True, effect="irreversible", approval={"evidence": "workspace"}, timeout="2m")
async def push(url: str, branch: str, revision: str, files: list[str]) -> None:
    """The evidence covers only the latest steps, so `files` shows the approver the full list."""
    await repository.git("push", "--", url, f"{revision}:refs/heads/{branch}")


@app.step(retry=5, editable=["messages"])
async def think(messages: list[dict]) -> dict:
    message, tokens = await model.complete(messages)
    current_attempt().cost(tokens=tokens)
    return message


async def use_tool(name: str, arguments: str, test: str) -> str:
    """Runs a tool as a step. The model's mistakes go back to the model."""
    try:
        values = model.parse_arguments(name, arguments)
    except ValueError as error:
        return f"Error: {error}"
    try:
        if name == "run_tests":
            return json.dumps(await run_tests(test))
        return await {"read_file": read_file, "edit_file": edit_file}[name](**values)
    except StepFailed as error:
        return f"Error: {error.message}"


async def solve(issue: str, files: list[str], test: str) -> str:
    """Lets the model work until the tests pass. Returns its commit message."""
    messages = [
        {"role": "system", "content": INSTRUCTIONS},
        {"role": "user", "content": "\n".join([issue, "", "Files:", *files])},
    ]
    for _ in range(TURNS_MAX):
        reply = await think(messages)
        messages.append(reply)
        for call in reply.get("tool_calls", []):
            result = await use_tool(call["function"]["name"], call["function"]["arguments"], test)
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": result})
        if "tool_calls" not in reply:
            if (tests := await run_tests(test))["passed"]:
                return reply["content"].strip() or issue
            messages.append({"role": "user", "content": f"The tests fail:\n{tests['output']}"})
    raise Permanent(f"the tests still fail after {TURNS_MAX} turns")


@app.task(lease={"limits": {"tokens": 500_000}})
async def fix(url: str, issue: str, branch: str, setup: str = INSTALL, test: str = TEST) -> str:
    files = await check_out(url)
    await install(setup)
    committed = await commit(await solve(issue, files, test))
    try:
        await push(url, branch, **committed)
    except Rejected as rejection:
        return f"Not pushed: {rejection.note or 'rejected'}"
    return f"Pushed {committed['revision'][:7]} to {branch}."


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    logging.info(model.describe())
    app.run()

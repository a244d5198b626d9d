"""A client for any OpenAI-compatible endpoint, and a scripted model for when there is none."""

import json
import os

import aiohttp

from standfast import Permanent, RateLimited

TOOLS = {
    "read_file": ("Returns a file's text.", ["path"]),
    "edit_file": (
        "Replaces the only occurrence of `old` with `new`. An empty `old` creates the file.",
        ["path", "old", "new"],
    ),
    "run_tests": ("Runs the repository's tests.", []),
}
"""Each tool's description and parameters, which are all strings."""

SCRIPT = [
    ("read_file", {"path": "slugify.py"}),
    ("edit_file", {"path": "slugify.py", "old": "lower())", "new": 'lower()).strip("-")'}),
]


def describe() -> str:
    if url := os.environ.get("OPENAI_BASE_URL"):
        return f"Using the model at {url}."
    return "OPENAI_BASE_URL is not set. Using a scripted model that can only fix the demo project."


async def complete(messages: list[dict]) -> tuple[dict, int]:
    """Returns the model's next message, and the number of tokens that it used."""
    if not (url := os.environ.get("OPENAI_BASE_URL")):
        return scripted(messages), 0
    if not (name := os.environ.get("OPENAI_MODEL")):
        raise Permanent("set OPENAI_MODEL to the name of a model at OPENAI_BASE_URL")
    key = os.environ.get("OPENAI_API_KEY")
    async with aiohttp.request(
        "POST",
        f"{url.rstrip('/')}/chat/completions",
        json={"model": name, "messages": messages, "tools": [_schema(tool) for tool in TOOLS]},
        headers={"Authorization": f"Bearer {key}"} if key else {},
    ) as response:
        if response.status == 429:
            raise RateLimited(retry_after=response.headers.get("Retry-After"))
        if response.status != 200:
            error = Permanent if response.status < 500 else RuntimeError
            raise error(f"the model returned status {response.status}: {await response.text()}")
        body = await response.json()
    message = body["choices"][0]["message"]
    calls = {"tool_calls": message["tool_calls"]} if message.get("tool_calls") else {}
    reply = {"role": "assistant", "content": message.get("content") or "", **calls}
    return reply, (body.get("usage") or {}).get("total_tokens", 0)


def scripted(messages: list[dict]) -> dict:
    """Makes the calls in `SCRIPT`, one per turn, and then returns a commit message."""
    turn = sum(message["role"] == "assistant" for message in messages)
    if turn >= len(SCRIPT):
        return {"role": "assistant", "content": "Strip dashes from slugs (scripted model)"}
    name, arguments = SCRIPT[turn]
    function = {"name": name, "arguments": json.dumps(arguments)}
    call = {"id": f"call-{turn}", "type": "function", "function": function}
    return {"role": "assistant", "content": "", "tool_calls": [call]}


def parse_arguments(tool: str, arguments: str) -> dict[str, str]:
    """Checks a tool call against `TOOLS`. Raises `ValueError` with a message for the model."""
    if tool not in TOOLS:
        raise ValueError(f"unknown tool {tool!r}; expected one of {', '.join(TOOLS)}")
    names, values = TOOLS[tool][1], json.loads(arguments or "{}")
    if not isinstance(values, dict) or not all(isinstance(values.get(n), str) for n in names):
        raise ValueError(f"{tool} expects an object with these strings: {', '.join(names)}")
    return {name: values[name] for name in names}


def _schema(tool: str) -> dict:
    description, names = TOOLS[tool]
    properties = {name: {"type": "string"} for name in names}
    parameters = {"type": "object", "properties": properties, "required": names}
    function = {"name": tool, "description": description, "parameters": parameters}
    return {"type": "function", "function": function}

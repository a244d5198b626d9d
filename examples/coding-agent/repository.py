"""Files and commands in the current step's workspace."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

from standfast import Permanent, current_attempt

FILES_MAX = 500
"""How many file names the model receives."""

FILE_BYTES_MAX = 100_000
"""The largest file that the model may read."""

GENERATED = (
    *(".git", ".hg", ".mypy_cache", ".pytest_cache", ".ruff_cache", ".tox"),
    *(".venv", "__pycache__", "node_modules", "venv"),
)
"""Directories that the approver's diff only summarises. They are neither edited nor committed."""


async def run(*command: str) -> tuple[int, str]:
    """Returns a command's exit code and output. Its processes end with the step."""
    private = ("STANDFAST_", "OPENAI_", "PYTHONPATH")
    process = await asyncio.create_subprocess_exec(
        *command,
        cwd=current_attempt().workspace,
        env={name: value for name, value in os.environ.items() if not name.startswith(private)},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        output, _ = await process.communicate()
    finally:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
    return await process.wait(), output.decode(errors="replace")


async def check(*command: str) -> str:
    code, output = await run(*command)
    if code != 0:
        raise RuntimeError(f"{command[0]} exited with {code}: {output[-1500:]}")
    return output


async def git(*arguments: str) -> str:
    return await check("git", "-c", "core.hooksPath=/dev/null", *arguments)


async def clone(url: str) -> list[str]:
    """Clones a repository into the workspace, and returns the names of its files."""
    await git("clone", "--no-local", "--depth", "1", "--", url, ".")
    exclude = current_attempt().workspace / ".git/info/exclude"
    exclude.parent.mkdir(exist_ok=True)
    exclude.write_text("".join(f"{name}/\n" for name in GENERATED))
    return (await git("ls-files")).splitlines()[:FILES_MAX]


async def commit(message: str) -> str:
    """Commits all changes, and returns the commit's ID."""
    await git("add", "--all")
    if not await git("status", "--porcelain"):
        raise Permanent("the model changed no files")
    author = ("-c", "user.name=Coding agent", "-c", "user.email=agent@example.com")
    await git(*author, "commit", "--no-gpg-sign", "--message", message)
    return (await git("rev-parse", "HEAD")).strip()


def read(path: str) -> str:
    file = _resolve(path)
    if not file.is_file() or file.stat().st_size > FILE_BYTES_MAX:
        raise Permanent(f"path: expected a file of at most {FILE_BYTES_MAX} bytes, not {path!r}")
    try:
        return file.read_bytes().decode()
    except UnicodeDecodeError:
        raise Permanent(f"path: {path!r} is not UTF-8 text") from None


def edit(path: str, old: str, new: str) -> None:
    """Replaces the only occurrence of `old`. If `old` is empty, creates the file."""
    file = _resolve(path)
    text = read(path) if file.exists() else ""
    if text.count(old) != 1:
        raise Permanent(f"old: expected text that occurs exactly once in {path!r}")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
    except (FileExistsError, NotADirectoryError):
        raise Permanent(f"path: a parent of {path!r} is a file") from None
    file.write_bytes(text.replace(old, new).encode())


def _resolve(path: str) -> Path:
    """Follows links first, since a repository can contain one that leads outside."""
    root = current_attempt().workspace
    with contextlib.suppress(ValueError, RuntimeError):
        file = (root / path).resolve()
        if set(GENERATED).isdisjoint(name.lower() for name in file.relative_to(root).parts):
            return file
    raise Permanent(f"path: expected a source file inside the repository, not {path!r}")

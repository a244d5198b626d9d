"""Starts the agent and waits for its result."""

import argparse
import shutil
import subprocess
import uuid
from pathlib import Path

from agent import INSTALL, TEST, fix

DEMO_ISSUE = "slugify('Hello, world!') ends with a dash."


def create_demo(path: Path) -> None:
    """Creates a Git repository with the files in project/."""
    project = Path(__file__).with_name("project")
    shutil.copytree(project, path, ignore=shutil.ignore_patterns("__pycache__", ".*"))
    git = ["git", "-C", path, "-c", "user.name=Demo", "-c", "user.email=demo@example.com"]
    for arguments in (
        ["init", "-q"],
        ["add", "."],
        ["commit", "--no-gpg-sign", "-qm", "Add slugs"],
    ):
        subprocess.run([*git, *arguments], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repository", help="a Git URL or path (default: creates ./demo)")
    parser.add_argument("--issue", help="what to fix")
    parser.add_argument("--setup", default=INSTALL, help="the command that installs dependencies")
    parser.add_argument("--test", default=TEST, help="the command that runs the tests")
    options = parser.parse_args()
    if options.repository and not options.issue:
        parser.error("--repository needs --issue")
    url = options.repository or "demo"
    if not options.repository and not Path(url).exists():
        create_demo(Path(url))
    if Path(url).exists():
        url = str(Path(url).resolve())
    branch = f"agent/{uuid.uuid4().hex[:8]}"
    handle = fix.start(url, options.issue or DEMO_ISSUE, branch, options.setup, options.test)
    print(f"To review the diff and push: standfast approve {handle.id} --wait", flush=True)
    print(handle.result())


if __name__ == "__main__":
    main()

"""Runs generated durable functions on a real server, while their workers are killed and replaced.

A seed determines a program, but not its timing. To reproduce a failure, run many copies of it.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random

from grammar import FEATURES, Program, generate
from oracle import executions
from program_run import Run
from program_workers import CLAIM_SECONDS, Workers, build, source
from server import server

#: With two, a function can resume in a process that has cached an earlier state of it.
WORKERS = 2
#: Later failures are reported without their program and traces.
DETAILED_FAILURES_MAX = 5


def parse() -> argparse.Namespace:
    seed, is_long = os.environ.get("STANDFAST_TEST_SEED"), os.environ.get("STANDFAST_TEST_LONG")
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("language", choices=["python", "typescript"])
    add("--count", type=int, default=2000 if is_long else 60, help="the number of programs")
    add("--from", dest="first", type=int, default=0, help="the first seed")
    add("--seed", type=int, nargs="+", default=seed and [int(seed)], help="repeat these programs")
    add("--print", action="store_true", help="print the programs instead of running them")
    add("--width", type=int, default=60, help="how many programs run at once")
    add("--patience", type=float, default=120, help="seconds that a program may stall")
    add("--without", nargs="+", default=[], choices=FEATURES, help="constructs to leave out")
    return parser.parse_args()


def details(run: Run, options: argparse.Namespace) -> str:
    without = ["--without", *options.without] if options.without else []
    command = [sys.argv[0], options.language, "--seed", str(run.program.seed), *without]
    lines = [f"Run it again: python {' '.join(command)}", "", source(run.program)]
    for trace in executions(run.rows):
        lines.append(f"Execution in process {trace[0]['pid']}:")
        lines += [f"  {row['kind']} {row['label'] or ''} {row['value'] or ''}" for row in trace]
    lines.append(f"Journal of {run.task}:")
    lines += [f"  {it['step']} {it['status']} {it.get('output') or ''}" for it in run.entries]
    return "\n".join(lines)


async def run_all(programs: list[Program], options: argparse.Namespace, folder: Path) -> bool:
    distinct = list({program.seed: program for program in programs}.values())
    command = build(options.language, distinct, folder)
    width, began = min(options.width, len(programs)), time.monotonic()
    queue = iter(enumerate(programs))
    counts: Counter[str] = Counter()
    failures: Counter[str] = Counter()

    async def run_some() -> None:
        for index, program in queue:
            run = Run(program, f"r{index}", api, workers)
            found = await run.judge(options.patience)
            counts.update(executions=len(executions(run.rows)), calls=len(run.entries))
            if found:
                counts["failed"] += 1
                failures.update({it.partition(":")[0] for it in found})
                print(f"\nSeed {program.seed} ({program.ending}) failed:", *found, sep="\n  ")
                if counts["failed"] <= DETAILED_FAILURES_MAX:
                    print(details(run, options))
                (folder / f"failure-{program.seed}.txt").write_text(details(run, options), "utf-8")

    async with (
        server(folder, "--claim-length", f"{CLAIM_SECONDS}s") as api,
        asyncio.TaskGroup() as group,
    ):
        workers = Workers(command, folder, api, options.without)
        randoms = [Random(f"{programs[0].seed}/{number}") for number in range(WORKERS)]
        keepers = [group.create_task(workers.keep_running(it, width)) for it in randoms]
        while not any(
            "child" in worker["handlers"] for worker in (await api.request("/workers"))["workers"]
        ):
            await asyncio.sleep(0.05)
        await asyncio.gather(*(run_some() for _ in range(width)))
        for keeper in keepers:
            keeper.cancel()
    print(
        f"\n{len(programs)} {options.language} programs, {counts['calls']} calls, "
        f"{counts['executions']} executions and {workers.restarts} restarts "
        f"in {time.monotonic() - began:.0f} s: {counts['failed']} failed {dict(failures) or ''}"
    )
    return not failures


def main() -> None:
    options = parse()
    seeds = list(range(options.first, options.first + options.count))
    if options.seed:
        seeds = options.seed * (1 if options.print else max(options.count // len(options.seed), 1))
    programs = [generate(options.language, seed, options.without) for seed in seeds]
    if options.print:
        print(*map(source, programs), sep="\n")
        return
    folder = Path(tempfile.mkdtemp(prefix="standfast-programs-"))
    if not asyncio.run(run_all(programs, options, folder)):
        sys.exit(f"The failures, logs and server data are in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()

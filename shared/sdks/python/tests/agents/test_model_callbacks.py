"""The functions that a model triggers, other than tools, run once."""

from typing import Any

import agents
import pydantic_ai as ai

from frameworks import openai_model, pydantic_model
from scripted_model import results
from standfast import run_step, sleep
from standfast.testing import replay, run_task
from world import World


def once(world: World, run: Any, prompt: str) -> Any:
    """Returns the result of a task, which has to be the same in a replay."""
    seen = []

    async def main(prompt: str) -> None:
        seen.append(await run(prompt))
        await sleep("1h")

    replay(task := world.task(main), run_task(task, {"prompt": prompt}).journal)
    assert seen == seen[:1] * 2
    return seen[0]


def test_an_output_function_can_ask_for_a_retry_and_change_the_context(world: World) -> None:
    titles = []

    def open_ticket(ctx: ai.RunContext[list[str]], title: str) -> tuple[str, int]:
        titles.append(title)
        if title == "?":
            raise ai.ModelRetry("say more")
        ctx.deps.append(title)
        return title, 1

    agent: Any = ai.Agent(pydantic_model(world.model.url), output_type=open_ticket)

    async def run(prompt: str) -> Any:
        return (await agent.run(prompt, deps=(deps := list[str]()))).output, deps

    prompt = world.model.script(*([("final_result", {"title": it})] for it in ("?", "lamp")))
    assert (once(world, run, prompt), titles) == ((("lamp", 1), ["lamp"]), ["?", "lamp"])


def test_an_output_function_can_call_steps(world: World) -> None:
    async def open_ticket(title: str) -> str:
        return await run_step("open", title.upper)

    agent = ai.Agent(pydantic_model(world.model.url), output_type=open_ticket)

    async def run(prompt: str) -> Any:
        return (await agent.run(prompt)).output

    assert once(world, run, world.model.script([("final_result", {"title": "a"})])) == "A"


def test_on_handoff_runs_once(world: World) -> None:
    calls = []

    def note(context: agents.RunContextWrapper[list[str]]) -> None:
        calls.append(1)
        context.context.append("handed off")

    model = openai_model(world.model.url)
    handoff = agents.handoff(agents.Agent[Any]("billing", model=model), on_handoff=note)
    triage = agents.Agent[Any]("triage", model=model, handoffs=[handoff])

    async def run(prompt: str) -> Any:
        result = await agents.Runner.run(triage, prompt, context=(notes := list[str]()))
        return result.last_agent.name, notes

    prompt = world.model.script([("transfer_to_billing", {})], results)
    assert (once(world, run, prompt), calls) == (("billing", ["handed off"]), [1])

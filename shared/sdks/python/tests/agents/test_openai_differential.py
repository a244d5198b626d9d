"""The patterns of the OpenAI Agents SDK behave the same as tasks, and after restarts."""

import asyncio
import functools
import math
import random
import threading
import uuid
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import agents
import openai
import pytest
from agents import Agent, GuardrailFunctionOutput, ModelSettings, RunContextWrapper, function_tool
from agents.extensions.handoff_filters import remove_all_tools
from agents.extensions.memory import AdvancedSQLiteSession
from pydantic import BaseModel

from differential import Env, Suite
from frameworks import client, openai_model
from scripted_model import Answer, Failure, ScriptedModel, results
from standfast.openai_agents import Runner, step_options

suite = Suite()
DISCOUNT, CHARGE = ("discount", {"cents": 20}), ("charge", dict[str, Any]())


class Stock(BaseModel):
    left: int


@dataclass
class Till:
    price: int = 100
    log: list[str] = field(default_factory=list)
    lock: Any = field(default_factory=threading.Lock)


@function_tool
def discount(run: RunContextWrapper[Till], cents: int) -> str:
    with run.context.lock:
        run.context.price -= cents
        run.context.log.append("discount")
    return "applied"


@function_tool
async def count() -> Stock:
    return Stock(left=4)


def charging(env: Env, **options: Any) -> Any:
    async def charge(run: RunContextWrapper[Till]) -> int:
        env.effect("charge", run.context.price)
        return run.context.price

    return step_options(effect="irreversible")(function_tool(charge, **options))


def build(env: Env, name: str = "agent", *, chat: bool = False, **options: Any) -> Agent[Any]:
    return Agent(name, model=openai_model(env.url, responses_api=not chat), **options)


def runner(env: Env) -> Any:
    return Runner if env.durable else agents.Runner


async def run(env: Env, agent: Agent[Any], input: Any = None, **options: Any) -> Any:
    result = await runner(env).run(agent, input or env.prompt, context=(till := Till()), **options)
    outputs = [it.output for it in result.new_items if it.type == "tool_call_output_item"]
    env.event(result.to_input_list(), outputs, result.context_wrapper.usage, result.raw_responses)
    env.event(till.price, till.log)
    return result.final_output


def calls(*names: str) -> Any:
    return [(name, {}) for name in names]


@suite.case([DISCOUNT] * 3, [CHARGE], results, kills=5)
async def context_with_parallel_tools_and_an_approval(env: Env) -> Any:
    charge = charging(env, needs_approval=env.durable, is_enabled=lambda it, _: it.context.log)
    agent = build(env, tools=[discount, charge], instructions=lambda it, _: str(it.context.price))
    return await run(env, agent)


@suite.case(calls("count", "mean", "picture", "opaque"), '{"left": 3}', kills=3)
async def typed_results_and_output(env: Env) -> Any:
    values = {
        "mean": {"mean": math.nan, 2: (1, b"a")},
        "picture": [agents.ToolOutputImage(image_url="data:image/png;base64,AA==")],
        "opaque": None,
    }
    tools = [function_tool(_returning(it), name_override=name) for name, it in values.items()]
    return await run(env, build(env, tools=[count, *tools], output_type=Stock))


def _returning(value: Any) -> Any:
    return lambda: value


@suite.case(calls("count"), kills=2)
async def a_forced_tool_as_the_output(env: Env) -> Any:
    settings = ModelSettings(tool_choice="required", preserve_raw_usage=True)
    options = {"tool_use_behavior": "stop_on_first_tool", "model_settings": settings}
    return await run(env, build(env, chat=True, tools=[count], output_type=Stock).clone(**options))


@suite.case([*calls("fail", "slow", "typed"), ("discount", "{"), ("discount", {})], results)
async def tool_errors_and_timeouts(env: Env) -> Any:
    async def fail(run: RunContextWrapper[Till]) -> Any:
        run.context.price += 1
        raise ValueError("sold out")

    @function_tool(timeout=0.01)
    async def slow() -> None:
        await asyncio.Event().wait()

    typed = function_tool(fail, name_override="typed", output_type=Stock)
    own = function_tool(fail, failure_error_function=lambda _, error: repr(error))
    config = agents.RunConfig(tool_error_formatter=lambda it: repr(it.error))
    return await run(env, build(env, tools=[own, slow, typed, discount]), run_config=config)


@suite.case(calls("fail"), raises=agents.UserError)
async def an_unhandled_error_of_a_hand_built_tool(env: Env) -> Any:
    async def fail(context: Any, arguments: str) -> None:
        env.effect("fail")
        raise KeyError("tea")

    try:
        await run(env, build(env, tools=[agents.FunctionTool("fail", "", {}, fail)]))
    except agents.UserError as error:
        env.event(str(error), error.__cause__)
        raise


@suite.case([DISCOUNT, ("transfer_to_billing", {"left": 1})], [CHARGE], results, kills=5)
async def handoffs_and_hooks_see_the_same_agents(env: Env) -> Any:
    class Hooks(agents.RunHooks[Till]):
        async def on_agent_start(self, context: Any, agent: Any) -> None:
            env.event(agent is triage, agent is billing, context.usage.requests)

        async def on_tool_end(self, context: Any, agent: Any, tool: Any, result: Any) -> None:
            context.context.log.append(f"{tool.name}: {result!r}")

    def brief(run: RunContextWrapper[Till], stock: Stock) -> None:
        billing.instructions = f"{stock.left} left at {run.context.price}"

    billing = Agent[Till]("billing", model="gpt-5", tools=[charging(env)])
    transfer = agents.handoff(billing, on_handoff=brief, input_type=Stock)
    triage, till = build(env, tools=[discount], handoffs=[transfer]), Till()
    config = agents.RunConfig(model_provider=agents.OpenAIProvider(openai_client=client(env.url)))
    options = {"context": till, "hooks": Hooks(), "run_config": config}
    result = await runner(env).run(triage, env.prompt, **options)
    return result.last_agent is billing, result.final_output, till.log


@suite.case(lambda request: calls("transfer_to_next") if request["tools"] else "done", kills=2)
async def input_filters(env: Env) -> Any:
    transfer = agents.handoff(build(env, "next"), input_filter=remove_all_tools)
    config = agents.RunConfig(
        call_model_input_filter=lambda it: agents.run.ModelInputData(it.model_data.input, "Short")
    )
    return await run(env, build(env, handoffs=[transfer]), run_config=config)


@suite.case(
    [("helper", {"input": "Lower it"}), ("broken", {"input": "Refuse"})],
    results,
    scripts={"Lower it": [[DISCOUNT], results], "Refuse": [Failure(400)]},
    kills=5,
)
async def agents_as_tools(env: Env) -> Any:
    helper = build(env, "helper", tools=[discount])
    streamed = helper.as_tool("helper", "", on_stream=lambda it: env.event(it["event"].type))
    return await run(env, build(env, chat=True, tools=[streamed, helper.as_tool("broken", "")]))


@suite.case(calls("ask"), results, scripts={"Lower it": [[DISCOUNT], results]}, kills=3)
async def an_agent_inside_a_tool(env: Env) -> Any:
    @function_tool
    async def ask(run: RunContextWrapper[Till]) -> Any:
        helper = build(env, tools=[discount])
        return (await agents.Runner.run(helper, "Lower it", context=run.context)).final_output

    return await run(env, build(env, tools=[ask]))


@suite.case(calls("ask"), results, scripts={"Pay": [[CHARGE], results]}, refused="inside a step")
async def an_effect_inside_a_tool(env: Env) -> Any:
    @function_tool
    async def ask() -> Any:
        return await run(env, build(env, tools=[charging(env)]), "Pay")

    return await run(env, build(env, tools=[ask]))


@suite.case(calls("connect"), results, refused="cannot be recorded")
async def a_change_that_cannot_be_recorded(env: Env) -> Any:
    @function_tool
    async def connect(run: RunContextWrapper[Till]) -> None:
        run.context.lock = threading.Lock()

    return await run(env, build(env, tools=[connect]))


@suite.case("secret", scripts={"Check": ["fine"]}, raises=agents.OutputGuardrailTripwireTriggered)
async def guardrails_with_the_sdks_own_runner(env: Env) -> Any:
    @agents.input_guardrail
    async def topic(context: Any, agent: Any, input: Any) -> GuardrailFunctionOutput:
        verdict = await agents.Runner.run(build(env, "guard"), "Check")
        return GuardrailFunctionOutput(None, verdict.final_output != "fine")

    leak = agents.OutputGuardrail[Any](lambda *it: GuardrailFunctionOutput(None, "secret" in it))
    return await run(env, build(env, input_guardrails=[topic], output_guardrails=[leak]))


@suite.case([CHARGE], results, kills=2)
async def a_tool_guardrail(env: Env) -> Any:
    rejection = agents.ToolGuardrailFunctionOutput.reject_content("closed")
    guardrails = [agents.ToolInputGuardrail[Any](lambda _: rejection)]
    return await run(env, build(env, tools=[charging(env, tool_input_guardrails=guardrails)]))


@suite.case("draft", scripts={"Judge": ["good"], "More": ["more"]}, kills=2)
async def parallel_and_chained_runs(env: Env) -> Any:
    start = functools.partial(runner(env).run, agent := build(env))
    first, second = await asyncio.gather(start(env.prompt), start("Judge"))
    more = f"More of {second.final_output}"
    return await run(env, agent, more, previous_response_id=first.last_response_id)


@suite.case(calls("count"), raises=agents.MaxTurnsExceeded)
async def too_many_turns(env: Env) -> Any:
    return await run(env, build(env, tools=[count]), max_turns=1)


@suite.case(Failure(400, code="context_length_exceeded"))
async def a_provider_error(env: Env) -> Any:
    try:
        await run(env, build(env))
    except openai.BadRequestError as error:
        return error.code, error.response.status_code, str(error)


@suite.case("", raises=agents.ModelBehaviorError)
async def a_reply_at_its_own_limit(env: Env) -> Any:
    return await run(env, build(env, model_settings=ModelSettings(max_tokens=10)))


SEARCH = {"type": "web_search_call", "id": "ws", "status": "completed"}


@suite.case(Answer("long", output_tokens=20_000, items=[{**SEARCH, "action": {"type": "search"}}]))
async def a_hosted_tool_and_a_long_reply(env: Env) -> Any:
    return await run(env, build(env, tools=[agents.WebSearchTool()]))


async def stream(env: Env, chat: bool) -> Any:
    settings = ModelSettings(include_usage=True, preserve_raw_usage=True)
    agent = build(env, chat=chat, tools=[discount], model_settings=settings)
    result = runner(env).run_streamed(agent, env.prompt, Till())
    # For a chat, the SDK makes up a creation time, and completes items after it has sent them.
    unstable = {"response", "item", "part"} if chat else None
    async for event in result.stream_events():
        if event.type == "raw_response_event":
            env.event(type(event.data), event.data.model_dump(exclude=unstable))
        else:
            env.event(event.type, getattr(event, "name", None))
    return result.final_output, result.raw_responses, result.last_agent is agent


for api in ("chat", "responses"):
    reasoned = Answer(calls=[DISCOUNT], reasoning="It is too dear.")
    case = suite.case(reasoned, "It costs less now.", name=f"a_{api}_stream", kills=3)
    case(functools.partial(stream, chat=api == "chat"))


@suite.case([CHARGE], results)
async def a_stream_that_is_cancelled(env: Env) -> Any:
    result = runner(env).run_streamed(build(env, tools=[charging(env)]), env.prompt, Till())
    async for event in result.stream_events():
        if event.type == "raw_response_event":
            result.cancel("after_turn")
    return result.to_input_list()


async def converse(env: Env, session: Any) -> Any:
    await run(env, build(env), session=session)
    return await run(env, build(env), "Again", session=session)


class PerTill:
    session_id, session_settings = "chat", None

    def __init__(self) -> None:
        self.items: dict[int, list[Any]] = {}

    async def get_items(self, limit: int | None = None, *, wrapper: Any = None) -> list[Any]:
        return self.items.get(wrapper.context.price, [])

    async def add_items(self, items: list[Any], *, wrapper: Any = None) -> None:
        self.items.setdefault(wrapper.context.price, []).extend(items)

    async def pop_item(self, *, wrapper: Any = None) -> Any:
        return self.items[wrapper.context.price].pop()

    async def clear_session(self, *, wrapper: Any = None) -> None:
        del self.items[wrapper.context.price]


AGAIN = {"Again": ["two"]}


@suite.case("one", scripts=AGAIN, kills=6)
async def a_session_that_uses_the_context(env: Env) -> Any:
    await converse(env, session := PerTill())
    return await session.pop_item(wrapper=RunContextWrapper(Till())), session.items


@suite.case("one", scripts=AGAIN, kills=6)
async def a_session_in_memory(env: Env) -> Any:
    return await converse(env, agents.SQLiteSession("chat"))


class Compacting(ScriptedModel):
    def render(self, path: str, request: Any, answer: Answer) -> Any:
        summary = [{"type": "compaction", "id": "k", "encrypted_content": "x"}]
        is_compaction = path.endswith("/compact")
        answer = Answer("short", fields={"output": summary}) if is_compaction else answer
        return super().render("/responses", request, answer)


@suite.case("one", "short", scripts={"Again": ["two", "short"]}, provider=Compacting, kills=6)
async def a_compacted_session(env: Env) -> Any:
    options: Any = {"client": client(env.url), "should_trigger_compaction": lambda _: True}
    store = agents.SQLiteSession("chat")
    session = agents.OpenAIResponsesCompactionSession("chat", store, model="gpt-4.1", **options)
    return await converse(env, session)


@suite.case("one", "short", provider=Compacting, kills=6)
async def a_compaction_by_the_task(env: Env) -> Any:
    options: Any = {"client": client(env.url), "model": "gpt-4.1"}
    session = agents.OpenAIResponsesCompactionSession("c", agents.SQLiteSession("c"), **options)
    await run(env, build(env), session=session)
    await session.run_compaction({"force": True})
    return await session.get_items()


@suite.case("one", kills=7)
async def session_calls_of_the_task(env: Env) -> Any:
    session = agents.SQLiteSession("chat", env.folder / "sessions.db")
    await session.clear_session()
    env.event(await session.get_items())
    await run(env, build(env), session=session)
    return await session.pop_item(), await session.get_items()


@suite.case("one", kills=7)
async def a_session_with_branches(env: Env) -> Any:
    session = AdvancedSQLiteSession(session_id="c", db_path=env.folder / "db", create_tables=True)
    await run(env, build(env), session=session)
    await session.create_branch_from_turn(1, "other")
    with pytest.raises(ValueError, match="missing"):
        await session.switch_to_branch("missing")
    return await session.get_items(), await session.get_items(branch_id="main")


class Basket:
    def __init__(self) -> None:
        self.items: list[str] = []

    def add(self) -> None:
        self.items.append("tea")


@suite.case(calls("lower", "add"), calls("pay"), results, kills=5)
async def closure_variables_and_self(env: Env) -> Any:
    price, log, basket = 100, [], Basket()

    async def lower() -> None:
        nonlocal price
        price -= 20
        log.append(Stock(left=1))
        agent.instructions = "Be brief"

    def pay() -> None:
        env.effect(price, log, basket.items)

    agent = build(env, tools=[function_tool(lower), function_tool(basket.add), function_tool(pay)])
    return await run(env, agent), price, log, basket.items


@suite.case(calls("note"), results, kills=3)
async def random_values_in_the_task_and_in_hooks(env: Env) -> Any:
    drawn: list[Any] = [random.random(), uuid.uuid4()]

    def instructions(context: Any, agent: Any) -> str:
        drawn.extend([random.randint(0, 2**60), uuid.uuid4()])
        return "Be brief"

    note = function_tool(
        lambda: (env.folder / "drawn").write_text(str(drawn)) > 0, name_override="note"
    )
    await run(env, build(env, tools=[note], instructions=instructions))
    return (env.folder / "drawn").read_text() == str(drawn[:4]), len(set(drawn))


async def decide(env: Env, agent: Agent[Any], *, stores: bool = False, **own: Any) -> Any:
    """Approves every interruption, except those of the tool `refund`."""
    result = await runner(env).run(agent, env.prompt, **own if env.durable else {})
    while result.interruptions:
        state = result.to_state()
        if stores:
            state = await agents.RunState.from_json(agent, state.to_json())
        for item in state.get_interruptions():
            state.reject(item) if item.name == "refund" else state.approve(item)
            if own:
                env.event(item.name)
        result = await agents.Runner.run(agent, state)
    return result.final_output, result.to_input_list()


def guarded(env: Env, name: str) -> Any:
    return function_tool(lambda: env.effect(name), name_override=name, needs_approval=True)


ASK, PAYING = ("helper", {"input": "Pay"}), {"Pay": [calls("pay"), results]}


def approving(env: Env) -> Agent[Any]:
    helper = build(env, "helper", tools=[guarded(env, "pay")]).as_tool("helper", "")
    tools = [helper, guarded(env, "book"), guarded(env, "refund"), count]
    return build(env, tools=tools, handoffs=[build(env, "next")])


@suite.case([ASK, *calls("transfer_to_next", "book", "count")], results, scripts=PAYING, kills=5)
async def approved_results_follow_the_others(env: Env) -> Any:
    return await decide(env, approving(env))


async def decide_in_the_task(env: Env, build: Any, stores: bool) -> Any:
    return await decide(env, build(env), stores=stores, interruptions=True)


def local_call(type: str, **fields: Any) -> Any:
    return {"type": f"{type}_call", "id": type, "call_id": type, "status": "completed", **fields}


def local_turn(request: Any) -> Any:
    items = [
        local_call("shell", action={"commands": ["ls"]}),
        local_call("apply_patch", operation={"type": "delete_file", "path": "a"}),
        local_call("custom_tool", name="query", input="select"),
    ]
    return "done" if len(request["input"]) > 1 else Answer(items=items)


def with_local_tools(env: Env) -> Agent[Any]:
    def shell(request: agents.ShellCommandRequest) -> agents.ShellResult:
        env.effect(request.data.action)
        return agents.ShellResult([agents.ShellCommandOutput("a b")])

    async def delete_file(operation: Any) -> None:
        env.effect(operation.path)
        raise FileNotFoundError("no such file")

    editor: Any = SimpleNamespace(delete_file=delete_file)
    query = agents.CustomTool("query", "", lambda _, it: env.effect(it), needs_approval=True)
    tools: Any = [
        agents.ShellTool(shell, needs_approval=True),
        agents.ApplyPatchTool(editor),
        query,
    ]
    return build(env, tools=tools)


@suite.case(local_turn, local_turn, kills=3)
async def local_tools(env: Env) -> Any:
    return await decide(env, with_local_tools(env))


@suite.case(local_turn, local_turn, refused="cannot be recorded")
async def advice_about_a_local_tool(env: Env) -> Any:
    agent, locks = with_local_tools(env), []

    def shell(request: Any) -> str:
        locks.append(threading.Lock())
        return "locked"

    agent.tools[0] = agents.ShellTool(shell)
    return await decide(env, agent)


for kind in ("live", "stored"):
    deciding = functools.partial(decide_in_the_task, stores=kind == "stored")
    turn = [ASK, *calls("refund", "book", "count")]
    case = suite.case(turn, results, scripts=PAYING, name=f"a_{kind}_state", kills=5)
    case(functools.partial(deciding, build=approving))
    case = suite.case(local_turn, local_turn, name=f"local_tools_in_a_{kind}_state", kills=4)
    case(functools.partial(deciding, build=with_local_tools))


test_same_behaviour = suite.as_test()


def test_only_the_default_asks_an_approver() -> None:
    assert suite.comparison("local_tools").killed.holds == ["approval"] * 2
    assert suite.comparison("a_live_state").killed.holds == []


def test_compaction_and_agents_inside_tools_are_charged() -> None:
    for name in ("a_compacted_session", "an_agent_inside_a_tool"):
        assert suite.comparison(name).killed.spent["tokens"] == 440

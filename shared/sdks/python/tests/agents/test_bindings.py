"""Approvals and effects cover the run's data that a tool reads."""

import json
import secrets
import threading
from dataclasses import dataclass, field
from typing import Any

import agents
import pydantic_ai
import pytest

from frameworks import FRAMEWORKS, openai_model, pydantic_model
from harness import until
from scripted_model import results
from standfast import current_attempt
from standfast.openai_agents import Runner
from standfast.pydantic_ai import Durability
from world import World


@dataclass
class Cart:
    price: int
    api_key: str = field(default_factory=lambda: f"hunter{secrets.token_hex()}")
    lock: Any = field(default_factory=threading.Lock)


class Shop:
    def __init__(self, world: World, framework: str) -> None:
        self.world, self.framework = world, framework
        self.price, self.off = 100, 20
        self.paid: list[int] = []

    def pay(self, price: int) -> int:
        self.paid.append(price)
        return price

    def start(self, source: str, **options: Any) -> Any:
        url, steps = self.world.model.url, dict[str, Any](charge=options)

        async def run(prompt: str) -> Any:
            cart = Cart(self.price)

            def discount() -> None:
                cart.price -= self.off

            def from_deps(ctx: pydantic_ai.RunContext[Cart]) -> int:
                return self.pay(ctx.deps.price)

            def from_context(ctx: agents.RunContextWrapper[Cart]) -> int:
                return self.pay(ctx.context.price)

            def flaky() -> int:
                alias = cart
                alias.price += 5
                if current_attempt().number == 1:
                    raise ConnectionError
                return self.pay(alias.price)

            own: Any = {"closure": lambda: self.pay(cart.price), "flaky": flaky}.get(source)
            if self.framework == "pydantic_ai":
                tools: Any = [discount, pydantic_ai.Tool(own or from_deps, name="charge")]
                durable: Any = [Durability(tool_steps=steps)]
                model = pydantic_model(url)
                first = pydantic_ai.Agent(model, deps_type=Cart, tools=tools, capabilities=durable)
                return (await first.run(prompt, deps=cart)).output
            charge = agents.function_tool(own or from_context, name_override="charge")
            tools = [agents.function_tool(discount), charge]
            second = agents.Agent[Cart]("shop", model=openai_model(url), tools=tools)
            return (await Runner.run(second, prompt, context=cart, tool_steps=steps)).final_output

        prompt = self.world.model.script([("discount", {})], [("charge", {})], results)
        return self.world.start(run, prompt)


@pytest.fixture(params=FRAMEWORKS)
def shop(request: pytest.FixtureRequest, world: World) -> Shop:
    return Shop(world, request.param)


def shown(world: World, handle: Any) -> str:
    return json.dumps(world.hold(handle, "approval"))


@pytest.mark.parametrize("source", ["context", "closure"])
def test_a_changed_price_needs_a_new_approval(world: World, shop: Shop, source: str) -> None:
    shop.off = 0
    handle = shop.start(source, approval=True)
    assert ".price = 100" in shown(world, handle)
    world.suspended(handle)
    shop.price = 150
    world.answer(handle, "approval", "approve")
    until("the new price", lambda: ".price = 150" in shown(world, handle))
    assert not shop.paid
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [150]


@pytest.mark.parametrize("source", ["context", "closure"])
def test_a_receipt_is_reused_only_for_its_price(world: World, shop: Shop, source: str) -> None:
    handle = shop.start(source, effect="irreversible")
    world.finish(handle)
    world.rewind(handle, "discount-1")
    world.finish(handle)
    shop.off = 30
    world.rewind(handle, "discount-1")
    assert world.hold(handle, "effect_changed")["hold"]["step"] == "charge-1"
    assert shop.paid == [80]


def test_secrets_and_own_changes_need_no_new_approval(world: World, shop: Shop) -> None:
    handle = shop.start("flaky", approval=True, effect="idempotent", retry={"backoff": "1ms"})
    assert "api_key" in shown(world, handle)
    assert "hunter" not in shown(world, handle)
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [85]

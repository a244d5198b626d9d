"""The frameworks' own test models are free."""

from typing import Any

import pydantic_ai
import pytest
from langchain_core.language_models import FakeListChatModel, GenericFakeChatModel
from langchain_core.messages import AIMessage

from standfast import App
from standfast.langgraph import durable
from standfast.testing import crash_test, run_task
from world import World

LEASE = {"limits": {"usd": 1}}


class WithTools(GenericFakeChatModel):
    def bind_tools(self, *args: Any, **kwargs: Any) -> Any:
        return self


class Forwarding(FakeListChatModel):
    def _call(self, *args: Any, **kwargs: Any) -> str:
        return "from a provider"


def test_they_run_under_a_dollar_limit(world: World) -> None:
    async def run(prompt: str) -> None:
        await durable(FakeListChatModel(responses=["Hi"])).ainvoke(prompt)
        await durable(WithTools(messages=iter(["Hi"]))).ainvoke(prompt)
        await pydantic_ai.Agent("test").run(prompt)

    world.finish(handle := world.start(run, "Hello", lease=LEASE))
    assert not world.spent(handle).get("usd")


def test_a_subclass_with_its_own_replies_needs_a_price(world: World) -> None:
    handle = world.start(durable(Forwarding(responses=[])).ainvoke, "Hello", lease=LEASE)
    assert "no known price" in world.hold(handle, "failures")["hold"]["message"]


def test_a_native_event_stream_does_not_bypass_the_step() -> None:
    class Native(FakeListChatModel):
        def _stream_chat_model_events(self, *args: Any, **kwargs: Any) -> Any:
            raise ConnectionError

    model = durable(Native(responses=["Hi"]))

    def main() -> str:
        return "".join(model.stream_events("Hello", version="v3").text)

    assert run_task(App().task(main)).output == "Hi"
    with pytest.raises(ConnectionError):
        main()


def test_the_text_of_a_message_is_a_result_and_an_argument() -> None:
    app = App()

    @app.step
    async def shout(text: Any) -> Any:
        return AIMessage(text.upper()).text

    @app.task
    async def annotated() -> str:
        return AIMessage("b").text

    @app.task
    async def reply() -> Any:
        return AIMessage(await shout(AIMessage("a").text) + await annotated()).text

    output = crash_test(reply).output
    assert (type(output), output) == (str, "Ab")

"""A streamed tool call against llama.cpp, with each framework."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from frameworks import FRAMEWORKS, Spec, Tool
from harness import until
from world import World

SCRIPT = Path(__file__).resolve().parents[5] / "tests" / "scripts" / "local-model"


def is_ready(url: str) -> bool:
    with contextlib.suppress(OSError), urlopen(f"{url}/health"):
        return True
    return False


@pytest.fixture(scope="module")
def llama() -> Iterator[str]:
    subprocess.run([SCRIPT], check=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with subprocess.Popen([str(SCRIPT), "serve", str(port)]) as server:
        try:
            until("llama.cpp", lambda: is_ready(f"http://127.0.0.1:{port}"))
            yield f"http://127.0.0.1:{port}/v1"
        finally:
            server.kill()


# Even on its own, Pydantic AI loses the arguments in llama.cpp's stream of the Responses API.
@pytest.mark.parametrize(
    ("framework", "responses_api"),
    [("pydantic_ai", False), ("openai_agents", False), ("openai_agents", True)],
)
def test_a_streamed_tool_call(
    world: World, llama: str, framework: str, responses_api: bool
) -> None:
    def get_weather(city: str) -> str:
        """Returns the weather in a city."""
        return "sunny"

    settings = {"temperature": 0, "max_tokens": 64}
    spec = Spec(llama, [Tool(get_weather)], instructions=None, settings=settings, stream=True)
    spec.responses_api = responses_api
    run = FRAMEWORKS[framework](spec)
    handle = world.start(run, "What is the weather in Paris?", lease={"limits": {"usd": 5}})
    answer = world.finish(handle, 600)
    assert world.client.step(handle.id, "get_weather-1")["input"] == {"city": "Paris"}
    chunks = [event["data"] for event in handle.stream() if event["type"] == "chunk"]
    assert {"type": "tool_call", "name": "get_weather"} in chunks
    text = "".join(chunk["text"] for chunk in chunks if chunk["type"] == "text")
    assert answer and text.endswith(answer)
    assert 200 < world.spent(handle)["tokens"] < 1000

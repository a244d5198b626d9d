"""The adapters' tests share one Standfast server and one scripted model.

Run them with `python -m pytest tests/agents`. STANDFAST_TEST_LONG=1 adds those in `long_*.py`,
which need a real model.
"""

# ruff: noqa: E402

from __future__ import annotations

import gc

gc.disable()  # Collections would double the time that the frameworks take to import.

import os
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import pytest

from frameworks import FRAMEWORKS, RunAgent, Spec, Tool
from harness import SHORT_CLAIM, Server
from scripted_model import ScriptedModel
from standfast import Client
from world import World

os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "1"
os.environ["DO_NOT_TRACK"] = "1"  # Pydantic AI would check for a newer version.


def pytest_configure(config: pytest.Config) -> None:
    if os.environ.get("STANDFAST_TEST_LONG") == "1":
        config.addinivalue_line("python_files", "long_*.py")


def pytest_collection_finish() -> None:
    gc.freeze()  # Each full garbage collection would otherwise traverse all the frameworks.
    gc.enable()


@pytest.fixture(scope="session")
def services() -> Iterator[tuple[Server, Client, ScriptedModel]]:
    server, model = Server(), ScriptedModel()
    with mock.patch.dict(os.environ, STANDFAST_CLAIM_LENGTH=SHORT_CLAIM):
        server.start()
    client = Client.local(server.state)
    yield server, client, model
    client.close()
    server.close()
    model.shutdown()
    model.server_close()


@pytest.fixture
def world(services: tuple[Server, Client, ScriptedModel]) -> Iterator[World]:
    world = World(*services)
    yield world
    world.stop_workers()
    world.app.client.close()


@pytest.fixture(params=FRAMEWORKS)
def agent(request: pytest.FixtureRequest, world: World) -> Callable[..., RunAgent]:
    """Builds an agent from tools and the fields of `Spec`, once for each framework."""

    def build(*tools: Any, **fields: Any) -> RunAgent:
        given = [tool if isinstance(tool, Tool) else Tool(tool) for tool in tools]
        return FRAMEWORKS[request.param](Spec(**{"url": world.model.url, **fields}, tools=given))

    return build

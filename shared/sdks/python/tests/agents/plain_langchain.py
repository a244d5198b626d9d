"""Uses LangChain in tasks without importing its adapter, and prints how each task ends."""

import contextlib
from typing import Any

from standfast import App, UsageError
from standfast.testing import run_task

app = App()


def target(name: str) -> Any:
    from langchain_core.language_models import FakeListChatModel
    from langgraph.graph import START, MessagesState, StateGraph

    model = FakeListChatModel(responses=["Hi"])

    def node(state: MessagesState) -> Any:
        return {"messages": ask() if name == "steps" else model.invoke("Hello")}

    graph: Any = StateGraph(MessagesState).add_node(node).add_edge(START, "node").compile()
    return model if name == "model" else (lambda text: {"messages": text}) | graph


@app.step
def ask() -> str:
    return str(target("model").invoke("Hello").text)


@app.task
async def main(name: str) -> None:
    with contextlib.suppress(UsageError):
        target(name).invoke("Hello")


@app.task
def in_a_step() -> str:
    return str(target("steps").invoke("Hello")["messages"][-1].text)


if __name__ == "__main__":
    for name in ("model", "graph"):
        target(name).invoke("Hello")
        try:
            run_task(main, {"name": name})
        except UsageError as error:
            print(str(error).partition(" would bypass")[0])
    print(run_task(in_a_step).output)

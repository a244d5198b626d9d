"""The application of `conversations.py`."""

from pydoc_data.topics import topics
from random import Random

from standfast import App

# Python's own manual supplies English words at their natural frequencies.
WORDS = [word for topic in topics.values() for word in topic.split() if word.isalpha()]
#: The range of a message's length in words.
LENGTHS = {"user": (8, 50), "assistant": (60, 240)}
app = App()


def text(role: str, turn: int) -> str:
    random = Random(f"{role}/{turn}")
    return " ".join(random.choices(WORDS, k=random.randint(*LENGTHS[role])))


@app.step
async def think(history: list[dict]) -> dict:
    return {"role": "assistant", "content": text("assistant", len(history) // 2)}


@app.conversation(state=list)
async def chat(history: list[dict], message: str | int) -> str:
    """A number adds the history of that many turns at once."""
    if isinstance(message, int):
        history += [
            {"role": role, "content": text(role, turn)}
            for turn in range(message)
            for role in LENGTHS
        ]
        return ""
    history.append({"role": "user", "content": message})
    history.append(reply := await think(history))
    return reply["content"]


@app.task
async def handle(order: int) -> int:
    return order


if __name__ == "__main__":
    app.run()

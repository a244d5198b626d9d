import asyncio

from pydantic_ai import Agent

from standfast.pydantic_ai import App, Durability

app = App()
agent = Agent("openai-chat:gpt-4o", capabilities=[Durability()])


@agent.tool_plain
def lookup(order: str) -> str:
    return f"order {order} is broken"


@app.task(lease={"limits": {"usd": 2}})
async def support(ticket: str) -> str:
    return (await agent.run(ticket)).output


if __name__ == "__main__":
    asyncio.run(app.serve())

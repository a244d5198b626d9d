import asyncio

from pydantic_ai import Agent

from standfast import App

app = App()
agent = Agent("openai-chat:gpt-4o")


@agent.tool_plain
def lookup(order: str) -> str:
    return f"order {order} is broken"


@app.task(lease={"limits": {"usd": 2}})
async def support(ticket: str) -> str:
    return (await agent.run(ticket)).output


if __name__ == "__main__":
    asyncio.run(app.serve())

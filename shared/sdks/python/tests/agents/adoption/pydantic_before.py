import asyncio

from pydantic_ai import Agent

agent = Agent("openai-chat:gpt-4o")


@agent.tool_plain
def lookup(order: str) -> str:
    return f"order {order} is broken"


async def support(ticket: str) -> str:
    return (await agent.run(ticket)).output


if __name__ == "__main__":
    print(asyncio.run(support(input())))

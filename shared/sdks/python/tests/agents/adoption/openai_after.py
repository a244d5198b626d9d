import asyncio

from agents import Agent, OpenAIChatCompletionsModel, function_tool
from openai import AsyncOpenAI

from standfast.openai_agents import App, Runner


@function_tool
def lookup(order: str) -> str:
    return f"order {order} is broken"


app = App()
model = OpenAIChatCompletionsModel("gpt-4o", AsyncOpenAI())
agent = Agent(name="support", model=model, tools=[lookup])


@app.task(lease={"limits": {"usd": 2}})
async def support(ticket: str) -> str:
    return str((await Runner.run(agent, ticket)).final_output)


if __name__ == "__main__":
    asyncio.run(app.serve())

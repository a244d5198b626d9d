import asyncio

from agents import Agent, OpenAIChatCompletionsModel, Runner, function_tool
from openai import AsyncOpenAI


@function_tool
def lookup(order: str) -> str:
    return f"order {order} is broken"


model = OpenAIChatCompletionsModel("gpt-4o", AsyncOpenAI())
agent = Agent(name="support", model=model, tools=[lookup])


async def support(ticket: str) -> str:
    return str((await Runner.run(agent, ticket)).final_output)


if __name__ == "__main__":
    print(asyncio.run(support(input())))

"""The worker of replication.py."""

from standfast import App

app = App()


@app.step
async def one() -> int:
    return 1


@app.step(effect="irreversible")
async def charge(number: int) -> int:
    return 1


@app.task
async def count(calls: int) -> int:
    return sum([await one() for _ in range(calls)])


@app.task
async def pay(calls: int) -> int:
    return sum([await charge(number) for number in range(calls)])


if __name__ == "__main__":
    app.run(concurrency=256)

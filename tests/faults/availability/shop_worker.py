"""The application under test. Its payment provider is a ledger that does not deduplicate."""

import asyncio
import json
import time
from pathlib import Path

import standfast as sf

#: Long enough for faults to interrupt payments.
PAYMENT_SECONDS = 0.05
#: The provider takes this amount, but never responds.
UNANSWERED_CENTS = 1300
#: Above the size at which an output moves to the blob store.
DOCUMENT_CHARACTERS = 300_000
#: An outage that outlasts a claim costs an attempt.
ATTEMPTS = 10
app = sf.App()


# An operator can answer `not_happened` only after the timeout.
@app.step(effect="irreversible", retry=ATTEMPTS, timeout="30s")
async def pay(order: str, cents: int) -> str:
    receipt = f"{order}@{time.time_ns()}"
    entry = {"kind": "payment", "order": order, "receipt": receipt, "at": time.time()}
    with Path("ledger").open("a") as ledger:
        ledger.write(json.dumps(entry) + "\n")
    await asyncio.sleep(3600 if cents == UNANSWERED_CENTS else PAYMENT_SECONDS)
    return receipt


@app.step(retry=ATTEMPTS)
async def quote() -> int:
    return 500


@app.step(approval=True, effect="none", retry=ATTEMPTS)
async def review() -> None:
    pass


@app.task(retry=ATTEMPTS)
async def purchase(order: str, cents: int = 500) -> str:
    with sf.scope(f"price-{cents}"):  # Another price gives the effect another key.
        return await pay(order, cents)


@app.task(retry=ATTEMPTS)
async def reviewed(order: str) -> str:
    await review()
    return await pay(order, 500)


@app.task(retry=ATTEMPTS)
async def delivery(order: str) -> str:
    cents = await quote()
    await sf.wait_for_signal("go", key=order)
    return await pay(order, cents)


@app.task(retry=ATTEMPTS)
async def reminder(order: str) -> str:
    return await pay.options(once="order:${{ args.order }}")(order, 500)


@app.task(retry=ATTEMPTS)
async def basket(order: str) -> str:
    await sf.wait_for_signal("go")
    if order == "slow":
        await sf.sleep("1h")
    return await pay(order, 500)


@app.conversation(state=list)
async def chat(history: list[str], message: str) -> str:
    if message == "slow":
        await sf.sleep("1h")
    return message if message == "hello" else await pay(message, 500)


@app.task(retry=ATTEMPTS)
async def subscription(order: str, month: int = 0) -> str:
    if month < 2:
        await sf.continue_as_new(order, month + 1)
    return await pay(order, 500)


@app.step(effect="irreversible", retry=1)
async def refund(receipt: str) -> None:
    if receipt.startswith("declined"):
        raise sf.NotSent("the provider has declined the refund")


@app.step(effect="irreversible", undo=refund)
async def deposit(order: str) -> str:
    return order


@app.task
async def rental(order: str) -> str:
    await sf.wait_for_signal("go", key=order)
    return await deposit(order)


@app.task
async def delegated_rental(order: str) -> str:
    return await rental(order)


@app.step
async def vacate(room: str) -> None:
    with Path("ledger").open("a") as ledger:
        ledger.write(json.dumps({"kind": "vacancy", "room": room}) + "\n")


@app.step(effect="irreversible", undo=vacate)
async def book(room: str) -> str:
    return room


@app.task
async def trip(order: str) -> None:
    for night in range(2):
        await book(f"{order}-{night}")


@app.task
async def delegated_trip(order: str) -> None:
    await trip(order)


@app.task
async def continued_trip(order: str, night: int = 0) -> None:
    await book(f"{order}-{night}")
    if night == 0:
        await sf.continue_as_new(order, 1)


@app.task
async def document(order: str) -> str:
    return order.ljust(DOCUMENT_CHARACTERS, ".")


@app.step
async def scan() -> str:
    return "." * DOCUMENT_CHARACTERS


@app.task
async def filing(order: str) -> int:
    page = await scan()
    await sf.wait_for_signal("go", key=order)
    return len(page)


@app.task
async def tick() -> None:
    pass


if __name__ == "__main__":
    app.run(concurrency=8)

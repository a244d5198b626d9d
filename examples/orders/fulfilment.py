"""The order's workflow. It is the only program here that imports Standfast."""

from standfast import App, Permanent, wait_for_signal

app = App()


@app.task(publish_result=True)
async def fulfil(item: str, cents: int) -> dict[str, str]:
    payment = await wait_for_signal("paid", timeout="24h")
    if payment["cents"] != cents:
        raise Permanent(f"expected {cents} cents, received {payment['cents']}")
    return {"item": item, "carrier": "courier" if cents >= 5_000 else "post"}


if __name__ == "__main__":
    app.run()

"""State in another module than the tools that change it."""

price = 100


def set_price(new: int) -> None:
    global price
    price = new

from slugify import slugify


def test_words_are_joined_with_dashes() -> None:
    assert slugify("Durable tasks") == "durable-tasks"


def test_a_slug_does_not_end_with_a_dash() -> None:
    assert slugify("Hello, world!") == "hello-world"

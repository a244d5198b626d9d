from collections.abc import Iterator

import pytest
from installation import Installation


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    """The tests of a module share an API, two schedulers and a worker."""
    with Installation(tmp_path_factory.mktemp("site")) as site:
        site.start()
        yield site


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A name for the test's own trigger and keys."""
    return f"case-{request.session.items.index(request.node)}"

import pytest

from .store import slow_store


@pytest.fixture(scope="module")
def store(s3, tmp_path_factory):
    with slow_store(tmp_path_factory.mktemp("s3")) as started:
        yield started

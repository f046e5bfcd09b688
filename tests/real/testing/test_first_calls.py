"""A test's first call replaces the real group's backend with that of the temporary group, and must use the latter."""

import pytest

from support.ports import free_port
from support.server import run


@pytest.mark.parametrize(
    ("form", "url"),
    [
        ("sync", "etcd://127.0.0.1:{}"),
        ("async", "tcp://127.0.0.1:{}"),
        pytest.param("async", "postgresql://127.0.0.1:{}/shop", marks=pytest.mark.slow),
        pytest.param("sync", "tcp://127.0.0.1:{}", marks=pytest.mark.slow),
    ],
)
def test_every_call_can_be_the_first(tmp_path, form, url):
    variables = {"FORM": form, "COORD_ENDPOINTS": url.format(free_port()), "COORD_REAL_GROUP": "0"}
    run("-m", "unittest", "real.testing.programs.first_calls", directory=tmp_path, forked=False, **variables)

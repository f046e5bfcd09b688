"""Runs each test on workers that are clients. The full suite also runs it on workers that are members."""

import pytest

from simulated.jobs.clients import DEPLOYMENTS
from simulated.jobs.deployment import NOON
from support.slow import slow


@pytest.fixture(params=[*slow("members"), "clients"])
def deploy(request):
    """The class of the deployment."""
    return DEPLOYMENTS[request.param]


@pytest.fixture
def site(deploy):
    with deploy(NOON + 1) as site:
        yield site


@pytest.fixture
def single(deploy):
    """One member is several times as fast to simulate as three."""
    with deploy(NOON + 1, members=1) as site:
        yield site

"""Plants secrets in every user input, and searches all errors, logs and metrics for them."""

import logging
import os
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import prometheus_client
import pytest

import coord
from coord._entry_points.opening import Opened
from coord.transports.curve import new_secret, public_of
from real.security.secure_group import SecureGroup

#: The secret. It appears in valid values, and in values that are too large, of a wrong type, or in a failed call.
CANARY = "canary-5fb1a0c2"


def shown(act: Callable[[], object]) -> str:
    """Return the traceback with which `act` fails."""
    try:
        act()
    except Exception:
        return traceback.format_exc()
    raise AssertionError(f"{act} did not fail")


def failures(node: coord.Node) -> dict[str, Callable[[], object]]:
    # Any, because some of these calls pass wrong types on purpose.
    config: Any = node.config
    config["k"] = CANARY
    config["coord/counter/c"] = CANARY
    return {
        "too large": lambda: config.put("k", CANARY * 10_000_000),
        "of no type": lambda: config.put("k", [CANARY, object()]),
        "a key of no type": lambda: config.put("k", {"user": {1: CANARY}}),
        "no time": lambda: config.put("k", CANARY, timeout=0),
        "a bad ttl": lambda: config.put("k", CANARY, ttl=-1),
        "not the revision": partial(conflict, config),
        "no number": lambda: node.counter("c").add(1),
        "a value of an election": lambda: node.election("e", value=[CANARY, object()]).volunteer(),
        "a long value of an election": lambda: node.election("e", value=CANARY * 1000).volunteer(),
        "a callback": lambda: config.update("k", lambda value: object()),
    }


def conflict(config: coord.ConfigMap) -> None:
    with config.transaction() as transaction:
        transaction.require_revision("k", 1)
        transaction.put("k", CANARY)


def test_no_secret_appears_in_errors_logs_or_metrics(locked: SecureGroup, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    node = locked.nodes["a"]
    outputs = {what: shown(act) for what, act in failures(node).items()}
    node.stop()
    outputs["after the end"] = shown(lambda: node.config.put("k", CANARY))
    # A client with an unknown key.
    stranger = locked.make_key("stranger")
    assert stranger
    outputs["a stranger"] = shown(
        lambda: coord.connect(locked.peers["b"], group="locked", keys=locked.keys("stranger"), timeout=1)
    )
    registry = prometheus_client.CollectorRegistry()
    with coord.Node(data_dir=locked.directory / "alone", registry=registry, keys=locked.keys("a"), name="a") as alone:
        alone.config["k"] = CANARY
        outputs["metrics"] = prometheus_client.generate_latest(registry).decode()
        outputs["reprs"] = repr(
            [alone, alone.config, alone.session, alone.status(), alone.lock("l"), alone._caller.loop]
        )
    locked.close()
    outputs["log"] = caplog.text + "".join(repr((record.msg, record.args)) for record in caplog.records)
    assert "leader" in outputs["log"]
    secrets = {CANARY}
    for path in locked.directory.glob("*.key"):
        secret = coord.Keys.load(path).secret
        secrets |= {secret.hex(), repr(secret)[2:-1]}
    assert len(secrets) == 1 + 2 * 5
    assert not [(what, secret) for what, text in outputs.items() for secret in secrets if secret in text]


def test_no_secret_appears_in_the_arguments_environment_or_files_of_a_helper_process(directory: Path) -> None:
    secret = new_secret()
    keys = coord.Keys(secret.hex(), members={"a": public_of(secret).hex()})
    here: Any = coord.open("a", data_dir=directory / "d", keys=keys, mode="process", registry=None)
    with here:
        assert isinstance(here, Opened) and here._backend._host is not None
        process = here._backend._host.member._process
        assert process is not None
        for name in ("cmdline", "environ"):
            text = Path(f"/proc/{process.pid}/{name}").read_bytes()
            assert text and secret.hex().encode() not in text
        files = [path for path in (directory / "d").rglob("*") if path.is_file()]
        assert files and not [path for path in files if secret.hex().encode() in path.read_bytes()]
        assert os.stat(directory / "d").st_mode & 0o077 == 0

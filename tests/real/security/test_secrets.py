"""Secrets are planted wherever a user can put some, and everything that a group says is searched for them."""

from __future__ import annotations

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
from coord.opening import Opened
from coord.transports.curve import new_secret, public_of
from security.locked import Locked

#: In values, and in what is too large, of the wrong type, or not as somebody expects it.
CANARY = "canary-5fb1a0c2"


def shown(act: Callable[[], object]) -> str:
    """What a user sees, and may well log, when that fails."""
    try:
        act()
    except Exception:
        return traceback.format_exc()
    raise AssertionError(f"{act} did not fail")


def failures(node: coord.Node) -> dict[str, Callable[[], object]]:
    # Not by its types: what is wrong with them is tried here, too.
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


def test_no_secret_is_said(locked: Locked, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    node = locked.nodes["a"]
    said = {what: shown(act) for what, act in failures(node).items()}
    node.stop()
    said["after the end"] = shown(lambda: node.config.put("k", CANARY))
    # Somebody whose key nobody knows, and a member that comes back with another's.
    stranger = locked.make_key("stranger")
    assert stranger
    said["a stranger"] = shown(
        lambda: coord.connect(locked.peers["b"], group="locked", keys=locked.keys("stranger"), timeout=1)
    )
    registry = prometheus_client.CollectorRegistry()
    with coord.Node(data_dir=locked.folder / "alone", registry=registry, keys=locked.keys("a"), name="a") as alone:
        alone.config["k"] = CANARY
        said["metrics"] = prometheus_client.generate_latest(registry).decode()
        said["reprs"] = repr([alone, alone.config, alone.session, alone.status(), alone.lock("l"), alone._caller.loop])
    locked.close()
    said["log"] = caplog.text + "".join(repr((record.msg, record.args)) for record in caplog.records)
    assert "leader" in said["log"]
    secrets = {CANARY}
    for path in locked.folder.glob("*.key"):
        secret = coord.Keys.load(path).secret
        secrets |= {secret.hex(), repr(secret)[2:-1]}
    assert len(secrets) == 1 + 2 * 5
    assert not [(what, secret) for what, text in said.items() for secret in secrets if secret in text]


def test_no_secret_is_given_to_a_process_where_others_see_it(folder: Path) -> None:
    secret = new_secret()
    keys = coord.Keys(secret.hex(), members={"a": public_of(secret).hex()})
    here: Any = coord.open("a", data_dir=folder / "d", keys=keys, mode="process", registry=None)
    with here:
        assert isinstance(here, Opened) and here._backend._host is not None
        process = here._backend._host.member._process
        assert process is not None
        for name in ("cmdline", "environ"):
            text = Path(f"/proc/{process.pid}/{name}").read_bytes()
            assert text and secret.hex().encode() not in text
        files = [path for path in (folder / "d").rglob("*") if path.is_file()]
        assert files and not [path for path in files if secret.hex().encode() in path.read_bytes()]
        assert os.stat(folder / "d").st_mode & 0o077 == 0

"""An exit must end before a server's SIGKILL, even if each of its steps takes all the time that it gets."""

from types import SimpleNamespace
from unittest.mock import Mock

from coord._process import shutdown, stop_limits


def test_an_elastic_group_and_another_group_share_the_time_for_closing(monkeypatch):
    timeouts = []
    handle = SimpleNamespace(stop=timeouts.append, signal_blocks=lambda: None, end_blocks=lambda timeout: None)
    for name in ("_started", "_leaving"):
        monkeypatch.setattr(shutdown, name, SimpleNamespace(all=lambda: [handle]))
    monkeypatch.setattr(shutdown, "_running", lambda: [handle])
    monkeypatch.setattr(shutdown, "_finish_all", lambda: 0.0)
    monkeypatch.setattr(shutdown, "clock", lambda: stop_limits.GRACE_SECONDS + sum(timeouts))
    shutdown._stop_all()
    monkeypatch.undo()
    assert len(timeouts) == 2
    assert min(timeouts) >= 2
    assert sum(timeouts) <= stop_limits.CLOSE_SECONDS


def test_the_work_and_the_open_blocks_share_the_rest_of_the_grace_period(monkeypatch):
    timeouts = []
    handle = Mock(finish=timeouts.append, end_blocks=timeouts.append)
    monkeypatch.setattr(shutdown, "_running", lambda: [handle])
    monkeypatch.setattr(shutdown, "_stop_by", Mock())
    monkeypatch.setattr(shutdown, "_grace_started", 0.0)
    monkeypatch.setattr(shutdown, "_exit_started", 0.0)
    monkeypatch.setattr(shutdown, "clock", lambda: 5 + sum(timeouts))
    shutdown._stop_all()
    monkeypatch.undo()
    assert timeouts == [stop_limits.GRACE_SECONDS - 5, 0]

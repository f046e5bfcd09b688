"""An HTTP client that uses the dashboard as its page does."""

import httpx
import pytest

from coord._extensions.dashboard import actions, editor
from coord._features.elections import work_failures
from coord.contrib import dashboard
from support.waiting import MAX_WAIT, until

YEARLY = "0 0 1 1 *"


@pytest.fixture(autouse=True)
def patient_actions(monkeypatch):
    """Keep actions from timing out on a busy machine. A module that imports this fixture uses it in every test."""
    monkeypatch.setattr(actions, "_SECONDS", MAX_WAIT)
    monkeypatch.setattr(editor, "_SECONDS", MAX_WAIT)
    monkeypatch.setattr(work_failures, "_WRITE_SECONDS", MAX_WAIT)


class Viewer:
    def __init__(self, client: httpx.Client, prefix: str = "") -> None:
        self.client, self.prefix = client, prefix

    @classmethod
    def of(cls, here, authorize=lambda environ: "ada", settings=None) -> Viewer:
        transport = httpx.WSGITransport(dashboard.wsgi(here, authorize=authorize, settings=settings))
        return cls(httpx.Client(transport=transport, base_url="http://shop.test"))

    def get(self, path, **parameters):
        response = self.client.get(f"{self.prefix}/{path}", params=parameters)
        assert response.status_code == 200, response.text
        return response.json()

    def post(self, headers=None, path="action", **arguments) -> httpx.Response:
        headers = {"X-Coord-Token": self.get("session.json")["token"], **(headers or {})}
        return self.client.post(f"{self.prefix}/{path}", headers=headers, **arguments)

    def act(self, action, name, **fields) -> httpx.Response:
        return self.post(json={"action": action, "name": name, **fields})

    def edit(self, key, text, revision, headers=None) -> httpx.Response:
        return self.post(headers, "coord-setting", json={"key": key, "text": text, "revision": str(revision)})

    def run(self, name, **fields):
        """Run a job. On a busy machine, the request may be withdrawn before a worker has started the run."""

        def attempt():
            response = self.act("run", name, **fields)
            assert response.status_code in (200, 503) or "was not run" in response.text, response.text
            return response.status_code == 200 and response.json()

        return until(attempt, "the run starts", interval=0.2)

    def await_state(self, name, state):
        def row():
            return next(
                (job for job in self.get("jobs.json")["jobs"] if (job["name"], job["state"]) == (name, state)), 0
            )

        return until(row, f"{name} is {state}", interval=0.1)

    def await_run(self, name, key=None, other_than=None):
        """Return the id of a run in progress."""

        def find():
            active = self.client.get(f"{self.prefix}/job.json", params={"name": name}).json().get("active", ())
            return next((run["id"] for run in active if run["key"] == key and run["id"] != other_than), None)

        return until(find, f"{name} is running", interval=0.1)

    def await_problems(self, *expected):
        def report():
            found = self.get("report.json")
            return [(problem["kind"], problem["name"]) for problem in found["problems"]] == list(expected) and found

        return until(report, f"the problems are {expected}", interval=0.1)


def over_socket(path) -> httpx.Client:
    """Return a client of the server at a Unix socket. Each request has a new connection, and may reach any worker."""
    transport = httpx.HTTPTransport(uds=str(path), limits=httpx.Limits(max_keepalive_connections=0))
    return httpx.Client(transport=transport, base_url="http://127.0.0.1", timeout=MAX_WAIT)


def declare_failing_once(worker, name):
    """Declare a schedule whose first attempt fails and is not retried. Return the list of its calls."""
    calls = []

    @worker.schedule(name, YEARLY, immediately=True, attempts=1)
    def job():
        calls.append(None)
        if len(calls) == 1:
            raise OSError("the disk is full")

    return calls

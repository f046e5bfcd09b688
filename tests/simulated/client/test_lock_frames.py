"""The frames with which a member answers its clients' commands, and what a client keeps of them."""

import math

from coord._client.lock_request import GRANTED, LockRequest
from coord._consensus.machine import commands
from coord._consensus.wire.client_messages import CommandResults, LockUpdate, Replies, Taken
from simulated.client.simulation import OPTIONS, ClientSimulation


def start(clients=1):
    """Return a simulation whose clients are attached to member "a", and a log of its (client, message type)."""
    sim = ClientSimulation(1, clients, rough=False)
    sim.network.conditions.jitter = 0.0
    for client in sim.clients.values():
        client.wants = False
        client.schedule_iteration()
    for client in sim.clients.values():
        wait(sim, lambda client=client: client.remote.session_open)
        client.remote.connection.go_to("a")
        client.schedule_iteration()
        wait(sim, lambda client=client: client.remote.can_send)
    replica = sim.processes["a"].replica
    sent, send = [], replica.service.send

    def record(client, message):
        if type(message) in (LockUpdate, CommandResults, Replies, Taken):
            sent.append((client.name.partition("~")[0], type(message)))
        return send(client, message)

    replica.service.send = record
    return sim, sent


def wait(sim, condition):
    assert sim.run_until(condition, sim.timeline.now + 10)


def request_lock(client):
    request = LockRequest("lock", notify=lambda request: None, lost=lambda request, reason: None)
    client.remote.requests.acquire(request)
    client.schedule_iteration()
    return request


def release(sim, client, request):
    replies = []
    wait(sim, lambda: request.outcome == GRANTED)
    client.remote.requests.release(request, replies.append)
    client.schedule_iteration()
    wait(sim, lambda: replies)


def test_a_lock_call_is_answered_by_one_frame():
    sim, sent = start()
    (client,) = sim.clients.values()
    release(sim, client, request_lock(client))
    sim.run_until(lambda: False, sim.timeline.now + 1)
    assert [kind for _, kind in sent] == 2 * [CommandResults]
    assert not client.remote.outbox, "a command was not acknowledged"


def test_pipelined_commands_are_acknowledged_with_their_replies():
    sim, sent = start()
    (client,) = sim.clients.values()
    limits = {"most": 10, "max_bytes": 1000, "timeout": 0.0, "expires_at": math.inf}
    for _ in range(3):
        put = client.remote.numbering.begin(commands.put, ("k", b"\x01"), lambda reply: None, **limits)
        client.remote.iterate(sim.timeline.now, proposals=[put])
    wait(sim, lambda: not client.remote.unanswered)
    assert {kind for _, kind in sent} == {CommandResults}
    assert not client.remote.outbox, "a command was not acknowledged"


def test_a_command_without_a_reply_is_acknowledged_before_the_client_retries():
    sim, sent = start()
    (client,) = sim.clients.values()
    sim.kill("b")
    sim.kill("c")
    request_lock(client)
    sim.run_until(lambda: False, sim.timeline.now + 3 * OPTIONS.heartbeat)
    assert sent == [(client.name, Taken)]


def test_the_next_holder_is_notified_before_the_client_that_released():
    sim, sent = start(clients=2)
    first, second = sim.clients.values()
    held = request_lock(first)
    wait(sim, lambda: held.outcome == GRANTED)
    request_lock(second)
    wait(sim, lambda: not second.remote.unanswered)
    sent.clear()
    release(sim, first, held)
    assert sent == [(second.name, LockUpdate), (first.name, CommandResults)]


def test_a_client_forgets_released_locks():
    sim, _ = start()
    (client,) = sim.clients.values()
    request = request_lock(client)
    release(sim, client, request)
    assert not client.remote.machine.locks.is_known(request.id)

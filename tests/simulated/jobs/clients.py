"""Workers that are clients of their host's member, as every worker of `coord.from_env` is.

The clients and the members run the production code. This module plays the operating system and `Host`: it reports a
worker's death to its member, and restarts a member in another worker.
"""

import logging
from contextlib import ExitStack
from string import ascii_lowercase

from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord.testing.network import between
from coord.transports.base import DOWN, UP
from simulated.jobs.deployment import DAY, Deployment
from support.client_process import ClientProcess, identify_greenlets_as_threads


class ClientDeployment(Deployment):
    """The workers are spread over the hosts, by default one on each. A member starts in the worker of the same name."""

    def __init__(self, start, *, workers=None, **arguments):
        super().__init__(start, **arguments)
        members = self.group.names
        self.names = tuple(ascii_lowercase[: workers or len(members)])
        self._simulation = self._runtime.simulation
        self._member_of = {worker: members[number % len(members)] for number, worker in enumerate(self.names)}
        #: The worker that runs each member that is up.
        self.worker_of = {member: member for member in members}
        #: The newest process of each worker.
        self._processes = {}
        #: The worker of every process so far, by the process's name.
        self._workers = {}
        self._errors = dict.fromkeys(self.names, 0.0)
        self._simulation.wall_time = lambda process: self.now + self._errors[self._workers[process]]
        self._advance = self._runtime.wait
        self._runtime.wait = self._wait
        self._patches = ExitStack()
        identify_greenlets_as_threads(self._patches)
        for worker in self.names:
            self.start(worker)
        self._set_time(start)

    def __exit__(self, *exception):
        with self._patches:
            # The scheduler would log the runs that this interrupts as failures.
            self._patches.callback(logging.disable, logging.root.manager.disable)
            logging.disable()
            for name in self._workers:
                self._simulation.processes[name].unwind()
        super().__exit__(*exception)

    def __getitem__(self, worker):
        return self._processes[worker].client

    def running(self):
        return {worker: process.client for worker, process in self._processes.items() if not process.dead}

    def kill(self, worker):
        """Kill the worker, and the member if the worker runs it. A call from that worker never returns."""
        process = self._processes[worker]
        process.dead = True
        member = self._member_of[worker]
        if self.worker_of.get(member) == worker:
            self.kill_member(member)
        elif member in self.worker_of:
            self._report_deaths(member)
        if process.is_current:
            process.sleep(None)

    def start(self, worker):
        member = self._member_of[worker]
        self.take_over(worker)
        name = f"{worker}-{len(self._workers)}"
        self._workers[name] = worker
        options = self.group[member].options
        self._processes[worker] = ClientProcess(self._simulation, name, options, member=member, client_name=worker)
        return self[worker].start()

    def pause(self, worker):
        self._simulation.pause(self._processes[worker].name, DAY)
        if worker in self.worker_of.values():
            super().pause(self._member_of[worker])

    def resume(self, worker, *, with_member=True):
        self._simulation.resume(self._processes[worker].name)
        if with_member and worker in self.worker_of.values():
            super().resume(self._member_of[worker])

    def isolate(self, worker):
        member = self._member_of[worker]
        super().isolate(member)
        inside = [member, *(name for name, one in self._workers.items() if self._member_of[one] == member)]
        self._simulation.cut(between(inside, [name for name in self._simulation.names if name not in inside]))

    def drop_frames(self, worker):
        """Disconnect the worker even from its own member, until `group.heal`."""
        self._simulation.cut(between([self._processes[worker].name], self.group.names))

    def spawn(self, worker, function):
        """Call `function` on a new thread of the worker."""
        self._processes[worker].spawn(function)

    def lose_session(self, worker):
        session = self[worker].session.id
        leader = self.group.leader().name
        core = self.group._core(leader)
        assert core.propose(core.now, [encode_entry(commands.expire_session(session, core.term))])
        self._simulation.processes[leader].wake()
        self.group.wait_until(lambda: self[worker].session.id != session)

    def kill_member(self, member):
        """Kill only the member, as if it ran in a helper process."""
        del self.worker_of[member]
        self.group.kill(member)
        self._report_connection(DOWN, member)

    def take_over(self, worker):
        """Start the member of the worker's host in that worker, unless it is up."""
        member = self._member_of[worker]
        if member not in self.worker_of:
            self.worker_of[member] = worker
            super().start(member)
            self._report_deaths(member)
            self._report_connection(UP, member)

    def _report_connection(self, kind, member):
        for process in self._processes.values():
            process.queue_peer_event(kind, member)

    def _report_deaths(self, member):
        for name, worker in self._workers.items():
            process = self._simulation.processes[name]
            if process.dead and self._member_of[worker] == member:
                self.group._replica(member).service.dead_owners.add(process.owner)
        self._simulation.processes[member].wake()

    def _wait(self, condition, seconds, what="this"):
        """Let a job that calls `group.run` block only its own thread."""
        for name in self._workers:
            if (process := self._simulation.processes[name]).is_current:
                return process.wait(condition, seconds, what)
        return self._advance(condition, seconds, what)


#: The class of the deployment for each kind of worker.
DEPLOYMENTS = {"members": Deployment, "clients": ClientDeployment}

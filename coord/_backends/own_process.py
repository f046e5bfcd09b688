"""Makes this process recognizable to others on its machine, for as long as a loop runs."""

import random

from coord._client.loop import Loop
from coord._host.processes import ProcessIdentity, publish, this_process


def identify(loop: Loop) -> ProcessIdentity:
    """Return the identity to send to members. It needs a lock file only on a system without /proc."""
    return this_process() or publish_during(loop, random.SystemRandom().getrandbits(60))


def publish_during(loop: Loop, number: int) -> ProcessIdentity:
    """Publish this process's identity under `number` until the loop ends."""
    process, lock = publish(number)
    loop.periodic_tasks.append(lock.touch)
    loop.at_end.append(lock.release)
    return process

"""A reference implementation of the lock table, with plain dicts and lists.

It is deliberately slow and literal, and shares only the reply codes with the real table.
"""

from typing import Any

OK, QUOTA = 0, 6
GRANTED, WAITING, DENIED, NOT_HELD, PERMITS_DIFFER, QUEUE_FULL = 9, 10, 11, 12, 13, 14
#: A token has the epoch in its high bits, and a generation in this many low bits.
GENERATION_BITS = 39
RECALL = 1_000_000_000
NEVER = (1 << 63) - 1

Request = dict[str, Any]


def _id(request: Request) -> tuple[int, int]:
    return request["session"], request["request"]


class Locks:
    """The lock table. In every method, `at` is the (index, cluster time) of the entry being applied."""

    def __init__(self) -> None:
        self.epoch = 0
        #: By name: {"permits": int, "holders": [...], "queue": [...], "delays": {slot: {"x", "s", "owner"}}}. Holders
        #: are in grant order, and the queue is in serving order. "x" is the end of the lock-delay for exclusive
        #: requests, and "s" for shared ones; 0 means no delay. A holder may have the keys "cached", "revoked", and
        #: "ends", the time at which it expires.
        self.locks: dict[str, dict[str, Any]] = {}
        #: When the recall of each lock's holders with the key "cached" ends.
        self.recalls: dict[str, int] = {}
        #: What happened since `take_events`: (kind, name, session, request).
        self.events: list[tuple[str, str, int, int]] = []

    # -- commands

    def set_epoch(self, at: tuple[int, int], epoch: int) -> None:
        if epoch > self.epoch:
            self.epoch = epoch
            for name in sorted(self.locks):
                self._serve(at, name)

    def acquire(
        self,
        at: tuple[int, int],
        limits: dict[str, int],
        who: tuple[int, int, str],
        name: str,
        shared: bool,
        permits: int,
        priority: int,
        wait: bool,
        delay: int,
        reclaim: bool,
        value: bytes,
        ttl: int = 0,
    ) -> Any:
        """`who`: session, request and owner."""
        lock = self.locks.get(name, {"permits": permits, "holders": [], "queue": [], "delays": {}})
        if lock["permits"] != permits:
            return (PERMITS_DIFFER, lock["permits"])
        request: Request = {
            "session": who[0],
            "request": who[1],
            "owner": who[2],
            "shared": shared,
            "priority": priority,
            "delay": delay,
            "value": value,
            "asked_at": at[1],
            "asked": at[0],
            "wait": wait,
            "ttl": ttl,
        }
        slot = self._reclaimable(lock, who[2], at[1]) if reclaim else None
        free = self._free_slot(lock, request, at[1])
        all_cached = lock["holders"] and all("cached" in hold for hold in lock["holders"])
        may_queue = wait or (all_cached and len(lock["queue"]) < limits["waiters"])
        if slot is None and not may_queue and (lock["queue"] or free is None):
            return (DENIED, lock["holders"][0]["owner"] if lock["holders"] else "")
        place = self._place(lock["queue"], priority)
        if slot is None and len(lock["queue"]) >= limits["waiters"] and (lock["queue"] or free is None):
            # This also refuses a request whose priority would get it served immediately: the limit is checked first.
            return (QUEUE_FULL, limits["waiters"])
        if sum(len(found["holders"]) + len(found["queue"]) for found in self.locks.values()) >= limits["lock_requests"]:
            return (QUOTA, "lock_requests", limits["lock_requests"])
        self.locks[name] = lock
        if slot is None:
            lock["queue"].insert(place, request)
        else:
            del lock["delays"][slot]
            self._grant(at, name, request, slot)
        self._serve(at, name)
        for hold in lock["holders"]:
            if (hold["session"], hold["request"]) == who[:2]:
                return (GRANTED, hold["token"], hold["slot"])
        return (WAITING,)

    def release(
        self, at: tuple[int, int], session: int, name: str, request: int, token: int, successor: str
    ) -> tuple[int, ...]:
        if self.held(name, session, request, token) is None:
            return (NOT_HELD,)
        self._take_out(name, "holders", session, request)
        queue = self.locks[name]["queue"]
        first = next(
            (waiter for waiter in queue if waiter["owner"].split("~")[0] == successor or waiter["owner"] == successor),
            None,
        )
        if first is not None:
            queue.remove(first)
            queue.insert(0, first)
        self._serve(at, name)
        return (OK, at[0], 1)

    def cancel(self, at: tuple[int, int], session: int, name: str, request: int) -> tuple[int, ...]:
        removed = self._take_out(name, "queue", session, request) or self._take_out(name, "holders", session, request)
        if removed:
            self._serve(at, name)
        return (OK, at[0], 1 if removed else 0)

    def set_value(
        self, at: tuple[int, int], session: int, name: str, request: int, token: int, value: bytes
    ) -> tuple[int, ...]:
        hold = self.held(name, session, request, token)
        if hold is None:
            return (NOT_HELD,)
        hold["value"] = value
        self.events.append(("changed", name, session, request))
        return (OK, at[0], 1)

    def downgrade(self, at: tuple[int, int], session: int, name: str, request: int, token: int) -> tuple[int, ...]:
        hold = self.held(name, session, request, token)
        if hold is None or hold["shared"] or self.locks[name]["permits"] != 1:
            return (NOT_HELD,)
        hold["shared"] = True
        hold["generation"] = at[0]
        hold["token"] = self._token(at[0])
        self.events.append(("changed", name, session, request))
        reply = (GRANTED, hold["token"], hold["slot"])
        self._serve(at, name)
        return reply

    def cache(self, at: tuple[int, int], session: int, name: str, request: int) -> tuple[int, ...]:
        if (hold := self._hold(name, session, request)) is None:
            return (NOT_HELD,)
        if self.locks[name]["queue"] or name in self.recalls or self.locks[name]["permits"] != 1 or "revoked" in hold:
            return self.cancel(at, session, name, request)
        hold["cached"] = True
        self.events.append(("changed", name, session, request))
        return (GRANTED, hold["token"], hold["slot"])

    def uncache(self, at: tuple[int, int], session: int, name: str, request: int) -> tuple[int, ...]:
        if not (self._hold(name, session, request) or {}).pop("cached", False):
            return (OK, at[0], 0)
        self.events.append(("changed", name, session, request))
        self._serve(at, name)
        return (OK, at[0], 1)

    def recall(self, at: tuple[int, int], name: str) -> tuple[int, ...]:
        cached = [hold for hold in self._holders(name) if "cached" in hold]
        if cached and name not in self.recalls:
            self.recalls[name] = at[1] + RECALL
            self.events += [("changed", name, *_id(hold)) for hold in cached]
        return (OK, at[0], 0)

    def renew(
        self, at: tuple[int, int], session: int, sequence: int, name: str, request: int, ttl: int
    ) -> tuple[int, ...]:
        hold = self._hold(name, session, request)
        if hold is None or "revoked" in hold:
            return (NOT_HELD,)
        if sequence >= hold.get("renewal", 0):
            hold.update(renewal=sequence, ends=at[1] + ttl)
        return (OK, at[0], 1)

    def revoke(
        self, at: tuple[int, int], session_ttl: int, name: str, holder: int, token: int, delivered: bool
    ) -> tuple[int, ...]:
        """Mark holds as revoked. They keep their slots, for at most `session_ttl` after the delivery."""
        holds = [hold for hold in self._holders(name) if hold["session"] == holder and hold["token"] == token]
        for hold in holds:
            if not delivered:
                hold["revoked"] = True
                self.events.append(("changed", name, *_id(hold)))
                self.recall(at, name)
            elif "revoked" in hold:
                hold["ends"] = min(hold.get("ends", NEVER), at[1] + session_ttl)
        return (OK, at[0], len(holds))

    def tick(self, at: tuple[int, int]) -> None:
        for name in sorted(self.locks):
            delays = self.locks[name]["delays"]
            over = [slot for slot, times in delays.items() if max(times["x"], times["s"]) <= at[1]]
            for slot in over:
                del delays[slot]
            if over:
                self._serve(at, name)
            expired = [hold for hold in self._holders(name) if hold.get("ends", NEVER) <= at[1]]
            for hold in sorted(expired, key=lambda hold: (hold["ends"], _id(hold))):
                self._take_out(name, "holders", *_id(hold))
                if hold["delay"]:
                    self._close_for_a_while(self.locks[name], hold, at[1])
                self._serve(at, name)
            if self.recalls.get(name, NEVER) <= at[1]:
                lock = self.locks[name]
                for waiter in [waiter for waiter in lock["queue"] if not waiter["wait"]]:
                    self._take_out(name, "queue", *_id(waiter))
                for hold in lock["holders"]:
                    hold.pop("cached", None)
                self._serve(at, name)

    def end_session(self, at: tuple[int, int], session: int, lost: bool) -> None:
        """Remove the session's waiters, then its holders, and then serve the affected locks.

        If the session was `lost`, its owner may still be working, so each hold's lock-delay applies.
        """
        touched = set()
        for list_name in ("queue", "holders"):
            for name, lock in sorted(self.locks.items()):
                for found in [one for one in lock[list_name] if one["session"] == session]:
                    touched.add(name)
                    self._take_out(name, list_name, session, found["request"])
                    if list_name == "holders" and lost and found["delay"]:
                        self._close_for_a_while(lock, found, at[1])
        for name in sorted(touched):
            self._serve(at, name)

    def held(self, name: str, session: int, request: int, token: int) -> Request | None:
        hold = self._hold(name, session, request)
        return hold if hold is not None and hold["token"] == token and "revoked" not in hold else None

    def _holders(self, name: str) -> list[Request]:
        return self.locks[name]["holders"] if name in self.locks else []

    def _hold(self, name: str, session: int, request: int) -> Request | None:
        return next((hold for hold in self._holders(name) if _id(hold) == (session, request)), None)

    def next_due(self) -> int | None:
        """Return when the first hold, recall or delay ends.

        The earlier of a delay's two times needs no timer. Until then the slot has no shared holder whose loss could
        extend only the later time.
        """
        delays = [times for lock in self.locks.values() for times in lock["delays"].values()]
        ends = [hold["ends"] for lock in self.locks.values() for hold in lock["holders"] if "ends" in hold]
        return min([*(max(times["x"], times["s"]) for times in delays), *ends, *self.recalls.values()], default=None)

    def take_events(self) -> list[tuple[str, str, int, int]]:
        events, self.events = self.events, []
        return events

    def view(self) -> dict[str, dict[str, Any]]:
        """Return the whole table as plain tuples.

        A holder is (session, request, owner, shared, slot, token, delay, value, granted_at, granted). A waiter is
        (session, request, owner, shared, priority, delay, value, asked_at, asked). A lock-delay is (x, s, owner).
        """
        holder = ("session", "request", "owner", "shared", "slot", "token", "delay", "value", "granted_at", "granted")
        waiter = ("session", "request", "owner", "shared", "priority", "delay", "value", "asked_at", "asked")
        return {
            name: {
                "permits": lock["permits"],
                "holders": [tuple(one[field] for field in holder) for one in lock["holders"]],
                "queue": [tuple(one[field] for field in waiter) for one in lock["queue"]],
                "delays": {slot: (times["x"], times["s"], times["owner"]) for slot, times in lock["delays"].items()},
                "cached": {_id(hold) for hold in lock["holders"] if "cached" in hold},
                "recall": self.recalls.get(name, 0),
                "revoked": {_id(hold) for hold in lock["holders"] if "revoked" in hold},
                "ends": {_id(hold): hold["ends"] for hold in lock["holders"] if "ends" in hold},
            }
            for name, lock in self.locks.items()
        }

    # -- rules

    def first_free_slot(self, name: str, now: int) -> int | None:
        """Return the slot that the first waiter of `name` could get now, or None if there is no such slot or waiter."""
        lock = self.locks[name]
        return self._free_slot(lock, lock["queue"][0], now) if lock["queue"] else None

    def _free_slot(self, lock: dict[str, Any], request: Request, now: int) -> int | None:
        """The lowest slot that `request` could have if it were first; None if there is none."""
        if self.epoch == 0:
            return None
        for slot in range(lock["permits"]):
            holders = [hold for hold in lock["holders"] if hold["slot"] == slot]
            if holders and not (request["shared"] and all(hold["shared"] for hold in holders)):
                continue
            times = lock["delays"].get(slot, {"x": 0, "s": 0})
            if (times["s"] if request["shared"] else max(times["x"], times["s"])) <= now:
                return slot
        return None

    def _reclaimable(self, lock: dict[str, Any], owner: str, now: int) -> int | None:
        """Return the lowest empty slot that is under a lock-delay because `owner` was lost, or None."""
        if self.epoch == 0:
            return None
        for slot in range(lock["permits"]):
            times = lock["delays"].get(slot)
            closed = times is not None and max(times["x"], times["s"]) > now
            if closed and times["owner"] == owner and not any(hold["slot"] == slot for hold in lock["holders"]):
                return slot
        return None

    @staticmethod
    def _place(queue: list[Request], priority: int) -> int:
        """Return the queue position for a new request: at the end, but before trailing waiters of lower priority."""
        place = len(queue)
        while place and queue[place - 1]["priority"] < priority:
            place -= 1
        return place

    def _serve(self, at: tuple[int, int], name: str) -> None:
        """While the head of the queue can be granted, grant it."""
        lock = self.locks[name]
        while (slot := self.first_free_slot(name, at[1])) is not None:
            self._grant(at, name, lock["queue"].pop(0), slot)
        if any("cached" in hold for hold in lock["holders"]):
            if lock["queue"]:
                self.recall(at, name)
        elif all(waiter["wait"] for waiter in lock["queue"]):
            self.recalls.pop(name, None)
        else:
            self.recalls[name] = at[1]
        if not lock["holders"] and not lock["queue"] and not lock["delays"]:
            del self.locks[name]

    def _grant(self, at: tuple[int, int], name: str, request: Request, slot: int) -> None:
        holders = self.locks[name]["holders"]
        others = [hold for hold in holders if hold["slot"] == slot]
        generation = others[0]["generation"] if others else at[0]
        # A shared holder gets the existing holders' token, because a greater one would fence them out.
        names = ("session", "request", "owner", "shared", "delay", "value")
        holders.append(
            {
                **{name: request[name] for name in names},
                "slot": slot,
                "generation": generation,
                "token": others[0]["token"] if others else self._token(generation),
                "granted_at": at[1],
                "granted": at[0],
            }
        )
        if request["ttl"]:
            holders[-1].update(renewal=request["request"], ends=at[1] + request["ttl"])
        self.events.append(("granted", name, request["session"], request["request"]))

    def _token(self, generation: int) -> int:
        return self.epoch << GENERATION_BITS | generation

    def _take_out(self, name: str, list_name: str, session: int, request: int) -> bool:
        """Remove it from the "queue" or the "holders"; False if it is not there."""
        found = self.locks[name][list_name] if name in self.locks else []
        for one in found:
            if (one["session"], one["request"]) == (session, request):
                found.remove(one)
                self.events.append(("gone", name, session, request))
                return True
        return False

    @staticmethod
    def _close_for_a_while(lock: dict[str, Any], lost: Request, now: int) -> None:
        times = lock["delays"].get(lost["slot"], {"x": 0, "s": 0, "owner": lost["owner"]})
        if max(times["x"], times["s"]) <= now:
            times["owner"] = lost["owner"]
        elif times["owner"] != lost["owner"]:
            # Two owners were lost. Neither may reclaim the slot, because that would end the other's lock-delay.
            times["owner"] = ""
        until = min(now + lost["delay"], NEVER)
        times["x"] = max(times["x"], until)
        if not lost["shared"]:
            times["s"] = max(times["s"], until)
        lock["delays"][lost["slot"]] = times

"""Operations on many keys: listing them, rewriting them all for new acceptors, and dropping tombstones."""

import math
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from coord._consensus.paxos.acceptor import Acceptor
from coord._consensus.paxos.context import PaxosContext
from coord._consensus.paxos.messages import SCAN, Message
from coord._consensus.paxos.operations import COLLECT, LIST, OK, SETTLE, UNSENT, RegisterCall
from coord._consensus.paxos.proposer import Proposer

_TOMBSTONES_PER_PASS = 100
#: Seconds between passes over the tombstones while they make progress, and the maximum backoff while an acceptor is
#: down.
_PASS_SECONDS, _PASS_SECONDS_MAX = 0.05, 60.0


@dataclass(slots=True, eq=False, repr=False)
class _Page:
    call: RegisterCall
    request: Message = ()
    due: float = -math.inf
    failures: int = 0
    answers: dict[int, Message] = field(default_factory=dict)


class Pages:
    """Runs LIST calls, which return one page of keys from a quorum of acceptors.

    The acceptors first raise their ballot floor to `RegisterCall.number`. The result is (OK, highest floor, keys,
    more), where `keys` contains (key, has_value) pairs, and `more` is True if there are more pages."""

    def __init__(self, context: PaxosContext) -> None:
        self._context = context
        self.open: list[_Page] = []

    def add(self, call: RegisterCall) -> None:
        self.open.append(_Page(call))
        self._context.after(0.0)

    def restart(self) -> None:
        self.open = [_Page(page.call) for page in self.open]
        self._context.after(0.0)

    def end(self) -> None:
        for page in list(self.open):
            self._answer(page, (UNSENT, 0, b"", 0))

    def tick(self) -> None:
        context = self._context
        for page in list(self.open):
            call = page.call
            if call.expires_at <= context.now:
                self._answer(page, (UNSENT, 0, b"", 0))
                continue
            if page.due <= context.now:
                page.due, page.failures = context.now + context.response_timeout(page.failures), page.failures + 1
                if context.ready:
                    after = call.value.decode(errors="replace")
                    page.request = page.request or (SCAN, context.new_id(), call.key, after, call.number)
                    context.send_all(
                        [number for number in context.acceptors if number not in page.answers], page.request
                    )
            context.after(page.due - context.now)

    def on_keys(self, sender: int, message: Message) -> None:
        page = next((page for page in self.open if page.request[1:2] == message[1:2]), None)
        if page is None:
            return
        page.answers[sender] = message
        if self._context.roster.is_quorum(page.answers):
            answers = page.answers.values()
            # Beyond the end of the shortest page, some acceptors of this quorum have not reported their keys.
            end = min((keys[-1][0] for _, _, keys, more, _ in answers if more), default=None)
            rows = sorted(row for _, _, keys, _, _ in answers for row in keys if end is None or row[0] <= end)
            newest = {key: has_value for key, _, has_value in rows}
            self._answer(page, (OK, max(floor for *_, floor in answers), tuple(newest.items()), end is not None))

    def _answer(self, page: _Page, answer: Any) -> None:
        self.open.remove(page)
        self._context.answers.append((page.call.done, answer))


class Rescan:
    """Copies every key to the incoming acceptors during a roster change, by rewriting the keys one page at a time. The
    ballot floor is passed on as well.

    Acceptors respond only within their own roster version, so once a page is scanned, no key in its range can be
    created without the incoming acceptors."""

    def __init__(self, context: PaxosContext, pages: Pages, proposer: Proposer) -> None:
        self._context, self._pages, self._proposer = context, pages, proposer
        self.epoch = context.roster.epoch
        self.is_done = False
        self._after, self._floor, self._unsettled = "", 0, 0
        self._request_page()

    def _request_page(self) -> None:
        self._pages.add(RegisterCall(LIST, "", self._on_page, self._after.encode(), self._floor))

    def _on_page(self, answer: Any) -> None:
        status, floor, keys, more = answer
        if status != OK or self.epoch != self._context.roster.epoch:
            return
        if floor > self._floor:
            self._floor = floor
            self._request_page()
            return
        self._more, self._unsettled = more, len(keys)
        self.is_done = not keys
        for key, _ in keys:
            self._after = key
            self._proposer.add(RegisterCall(SETTLE, key, self._on_settled))

    def _on_settled(self, answer: Any) -> None:
        self._unsettled -= answer[0] == OK
        if not self._unsettled:
            self.is_done = not self._more
            if self._more:
                self._request_page()


class Collector:
    """Garbage-collects this acceptor's oldest tombstones until at most `keep` remain."""

    def __init__(self, context: PaxosContext, acceptor: Acceptor, proposer: Proposer, keep: int) -> None:
        self._context, self._acceptor, self._proposer = context, acceptor, proposer
        self.keep = keep
        self._due, self._pause = -math.inf, _PASS_SECONDS
        self._tried: list[str] = []

    def collect(self) -> None:
        context, tombstones = self._context, self._acceptor.tombstones
        if context.roster.incoming or context.me not in context.acceptors:
            return
        # Each acceptor has a different threshold, so that they rarely compete.
        surplus = len(tombstones) - self.keep * (1 + context.acceptors.index(context.me))
        if surplus <= 0:
            return
        if context.now >= self._due:
            no_progress = self._tried and all(key in tombstones for key in self._tried)
            self._pause = min(2 * self._pause, _PASS_SECONDS_MAX) if no_progress else _PASS_SECONDS
            self._due, self._tried = context.now + self._pause, list(islice(tombstones, _TOMBSTONES_PER_PASS))
            self._proposer.collecting.clear()
            for key in self._tried:
                self._proposer.add(RegisterCall(COLLECT, key, _ignore, expires_at=self._due))
        context.after(self._due - context.now)


def _ignore(answer: Any) -> None:
    """Ignore the result. The next garbage collection pass checks whether the tombstone was dropped."""

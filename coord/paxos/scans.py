"""Operations on many keys: listing them, rewriting them all for new acceptors, and dropping tombstones."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from coord.paxos.acceptor import Acceptor
from coord.paxos.messages import SCAN, Message
from coord.paxos.operations import COLLECT, LIST, OK, SETTLE, UNSENT, Call
from coord.paxos.post import Post
from coord.paxos.proposer import Proposer

_COLLECTED_AT_ONCE = 100
#: Seconds between passes over the tombstones while they make progress, and the maximum backoff while an acceptor is
#: down.
_PASS_SECONDS, _PASS_SECONDS_MAX = 0.05, 60.0


@dataclass(slots=True, eq=False, repr=False)
class _Page:
    call: Call
    request: Message = ()
    due: float = -math.inf
    failures: int = 0
    answers: dict[int, Message] = field(default_factory=dict)


class Pages:
    """Runs LIST calls, which return one page of keys from a quorum of acceptors.

    The acceptors first raise their ballot floor to `Call.number`. The result is (OK, highest floor, keys, more), where
    `keys` contains (key, has_value) pairs, and `more` is True if there are more pages."""

    def __init__(self, post: Post) -> None:
        self._post = post
        self.open: list[_Page] = []

    def add(self, call: Call) -> None:
        self.open.append(_Page(call))
        self._post.after(0.0)

    def restart(self) -> None:
        self.open = [_Page(page.call) for page in self.open]
        self._post.after(0.0)

    def end(self) -> None:
        for page in list(self.open):
            self._answer(page, (UNSENT, 0, b"", 0))

    def tick(self) -> None:
        post = self._post
        for page in list(self.open):
            call = page.call
            if call.expires_at <= post.now:
                self._answer(page, (UNSENT, 0, b"", 0))
                continue
            if page.due <= post.now:
                page.due, page.failures = post.now + post.patience(page.failures), page.failures + 1
                if post.ready:
                    after = call.value.decode(errors="replace")
                    page.request = page.request or (SCAN, post.new_id(), call.key, after, call.number)
                    post.send_all([number for number in post.acceptors if number not in page.answers], page.request)
            post.after(page.due - post.now)

    def on_keys(self, sender: int, message: Message) -> None:
        page = next((page for page in self.open if page.request[1:2] == message[1:2]), None)
        if page is None:
            return
        page.answers[sender] = message
        if self._post.roster.is_quorum(page.answers):
            answers = page.answers.values()
            # Beyond the end of the shortest page, some acceptors of this quorum have not reported their keys.
            end = min((answer[2][-1][0] for answer in answers if answer[3]), default=None)
            rows = sorted(row for answer in answers for row in answer[2] if end is None or row[0] <= end)
            newest = {key: has_value for key, _, has_value in rows}
            self._answer(page, (OK, max(answer[4] for answer in answers), tuple(newest.items()), end is not None))

    def _answer(self, page: _Page, answer: Any) -> None:
        self.open.remove(page)
        self._post.answers.append((page.call.done, answer))


class Rescan:
    """Copies every key to the incoming acceptors during a roster change, by rewriting the keys one page at a time. The
    ballot floor is passed on as well.

    Acceptors respond only within their own roster version, so once a page is scanned, no key in its range can be
    created without the incoming acceptors."""

    def __init__(self, post: Post, pages: Pages, proposer: Proposer) -> None:
        self._post, self._pages, self._proposer = post, pages, proposer
        self.epoch = post.roster.epoch
        self.is_done = False
        self._after, self._floor, self._unsettled = "", 0, 0
        self._ask()

    def _ask(self) -> None:
        self._pages.add(Call(LIST, "", self._on_page, self._after.encode(), self._floor))

    def _on_page(self, answer: Any) -> None:
        status, floor, keys, more = answer
        if status != OK or self.epoch != self._post.roster.epoch:
            return
        if floor > self._floor:
            self._floor = floor
            self._ask()
            return
        self._more, self._unsettled = more, len(keys)
        self.is_done = not keys
        for key, _ in keys:
            self._after = key
            self._proposer.add(Call(SETTLE, key, self._on_settled))

    def _on_settled(self, answer: Any) -> None:
        self._unsettled -= answer[0] == OK
        if not self._unsettled:
            self.is_done = not self._more
            if self._more:
                self._ask()


class Collector:
    """Garbage-collects this acceptor's oldest tombstones while it has more than `keep`."""

    def __init__(self, post: Post, acceptor: Acceptor, proposer: Proposer, keep: int) -> None:
        self._post, self._acceptor, self._proposer = post, acceptor, proposer
        self.keep = keep
        self._due, self._pause = -math.inf, _PASS_SECONDS
        self._tried: list[str] = []

    def look(self) -> None:
        post, tombstones = self._post, self._acceptor.tombstones
        if post.roster.incoming or post.me not in post.acceptors:
            return
        # Each acceptor has a different threshold, so that they rarely compete.
        surplus = len(tombstones) - self.keep * (1 + post.acceptors.index(post.me))
        if surplus <= 0:
            return
        if post.now >= self._due:
            in_vain = self._tried and all(key in tombstones for key in self._tried)
            self._pause = min(2 * self._pause, _PASS_SECONDS_MAX) if in_vain else _PASS_SECONDS
            self._due, self._tried = post.now + self._pause, list(islice(tombstones, _COLLECTED_AT_ONCE))
            self._proposer.collecting.clear()
            for key in self._tried:
                self._proposer.add(Call(COLLECT, key, _ignore, expires_at=self._due))
        post.after(self._due - post.now)


def _ignore(answer: Any) -> None:
    """Ignore the result. The next garbage collection pass checks whether the tombstone was dropped."""

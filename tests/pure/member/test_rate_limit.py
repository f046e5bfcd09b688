"""The rate limit on a client's frames."""

from coord._member.clients.rate_limit import (
    BAD_FRAME,
    BURST_FRAMES,
    FRAME_BYTES,
    FRAMES_PER_SECOND,
    PAUSE,
    WAITING_BYTES_MAX,
    WAITING_MAX,
    RateLimiter,
)

FOREVER = float("inf")


def numbered(first: int, count: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, first + count)]


def test_frames_over_the_rate_wait_and_keep_their_order() -> None:
    admission, now = RateLimiter(), 5.0
    frames = numbered(0, 3 * BURST_FRAMES)
    taken = [frame for frame in frames if admission.admit(now, b"busy", frame)]
    assert taken == frames[:BURST_FRAMES]
    assert admission.admit(now, b"other", b"x"), "each client has its own allowance"
    assert list(admission.ready(now)) == []
    while len(taken) < len(frames):
        assert admission.due() <= now + PAUSE
        now = admission.due()
        before = len(taken)
        taken += [frame for _, frame in admission.ready(now)]
        assert len(taken) - before <= PAUSE * FRAMES_PER_SECOND + 1
        if len(frames) < 4 * BURST_FRAMES:
            frames.append(b"late %d" % len(frames))
            if admission.admit(now, b"busy", frames[-1]):
                taken.append(frames[-1])
    assert taken == frames, "a frame overtook a waiting one"
    assert admission.due() == FOREVER


def test_an_allowance_never_exceeds_the_burst_size() -> None:
    admission = RateLimiter()
    for now in (1.0, 1000.0):
        taken = [admission.admit(now, b"a", b"x") for _ in range(BURST_FRAMES + 1)]
        assert taken == [True] * BURST_FRAMES + [False]
        assert list(admission.ready(now + 1.0)) == [(b"a", b"x")]


def test_long_and_bad_frames_count_as_several() -> None:
    admission = RateLimiter()
    assert admission.admit(0.0, b"a", bytes(FRAME_BYTES * 2 * BURST_FRAMES)), (
        "after a pause, any frame size is admitted"
    )
    assert not admission.admit(0.0, b"a", b"x")
    for _ in range(BURST_FRAMES // BAD_FRAME + 1):
        assert admission.admit(0.0, b"b", b"x")
        admission.penalize(0.0, b"b")
    assert not admission.admit(0.0, b"b", b"x")


def test_a_bad_frame_is_charged_even_if_it_took_the_last_token() -> None:
    admission = RateLimiter()
    assert all(admission.admit(0.0, b"a", b"x") for _ in range(BURST_FRAMES))
    admission.penalize(0.0, b"a")
    assert not admission.admit((BAD_FRAME - 1) / FRAMES_PER_SECOND, b"a", b"x")


def test_the_waiting_frames_are_bounded() -> None:
    admission = RateLimiter()
    found = [admission.admit(0.0, b"a", b"x") for _ in range(BURST_FRAMES + WAITING_MAX + 3)]
    assert found[BURST_FRAMES:] == [False] * WAITING_MAX + [None] * 3
    large = bytes(1 << 20)
    found = [admission.admit(0.0, b"%d" % number, large) for number in range(10) for _ in range(20)]
    assert found.count(False) == WAITING_BYTES_MAX // len(large) - 1
    assert None in found
    while admission.due() < FOREVER:
        list(admission.ready(admission.due()))
    assert admission._bytes == 0


def test_an_idle_client_is_forgotten() -> None:
    admission = RateLimiter()
    admission.admit(0.0, b"a", b"x")
    for _ in range(BURST_FRAMES + 1):
        admission.admit(0.0, b"b", b"x")
    admission.housekeep(10.0)
    assert list(admission._buckets) == [b"b"], "a client with waiting frames must be kept"
    list(admission.ready(10.0))
    admission.housekeep(20.0)
    assert not admission._buckets

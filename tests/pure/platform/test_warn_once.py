"""The record of the warnings that were logged."""

from coord._logs.warn_once import WarnOnce


def test_each_key_is_first_once_until_it_is_forgotten():
    warned = WarnOnce()
    assert not warned.has_warned()
    assert [warned.is_first(key) for key in (None, None, "a", "b", "a")] == [True, False, True, True, False]
    warned.forget()
    warned.forget("unknown")
    warned.keep_only({"a"})
    assert [warned.has_warned(key) for key in (None, "a", "b")] == [False, True, False]


def test_keys_beyond_the_limit_are_neither_logged_nor_remembered():
    warned = WarnOnce(limit=2)
    assert [warned.is_first(key) for key in "aabca"] == [True, False, True, False, False]
    assert not warned.has_warned("c")

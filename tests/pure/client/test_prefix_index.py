"""The index finds the items of every prefix of a key."""

from coord._client.prefixes import PrefixIndex


def test_a_length_is_searched_until_its_last_prefix_is_removed():
    index = PrefixIndex()
    for prefix in ("a/", "b/", "a/b/"):
        index.add(prefix, prefix)
    assert index.matching("a/b/c") == ["a/", "a/b/"]
    index.discard("a/", "a/")
    assert (index.matching("a/b/c"), index.matching("b/c")) == (["a/b/"], ["b/"])
    index.discard("b/", "b/")
    index.add("c/", "c/")
    assert (index.matching("b/c"), index.matching("c/d")) == ([], ["c/"])

"""The prefix with which one request lists several keys or locks."""

from hypothesis import given
from hypothesis import strategies as st

from coord._text.strings import common_prefix


@given(st.lists(st.text("ab/", max_size=4), min_size=1))
def test_the_prefix_is_the_longest_that_all_strings_have(strings):
    prefixes = [strings[0][:length] for length in range(len(strings[0]) + 1)]
    assert common_prefix(strings) == [one for one in prefixes if all(each.startswith(one) for each in strings)][-1]


def test_no_strings_have_the_empty_prefix():
    assert common_prefix([]) == ""

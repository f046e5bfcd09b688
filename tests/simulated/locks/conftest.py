"""These tests drive lock requests through failures, so they also check the requests' states."""

from support.request_states import check_request_states  # noqa: F401

"""Handles the requests to the admin page, independently of the server interface and the framework."""

import hmac
import inspect
import json
import re
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import coord.aio
from coord._coordinator.coordinator import Coordinator, backend_of
from coord._coordinator.health import Health
from coord._extensions.dashboard.actions import UnknownJob, parse_action, perform
from coord._extensions.dashboard.editor import apply_edit, check_editor_prefix, list_settings, parse_edit
from coord._features.calls.caller import caller_of
from coord._logs.logs import blocking_logger
from coord._text.strings import shortened
from coord.contrib._plugin import Handle
from coord.errors import ClosedError, ConfigurationError, Conflict, CoordError, OutcomeUnknown, Unavailable
from coord.metrics.pages import Response, answer_page, json_response, message

# `Log` would suppress a repeated action.
_log = blocking_logger("coord.dashboard")

#: The paths below the mount point. New ones start with "coord-", so that they hide no route of an application.
PAGES = "action", "report.json", "jobs.json", "job.json", "session.json", "coord-settings.json", "coord-setting"
#: The paths that accept POST, each with the largest size of its body.
BODY_BYTES_MAX = {"/action": 8192, "/coord-setting": 1 << 20}
REFUSED = message(403, "You are not allowed to use this admin page. Log in, or ask for the permission.")
_NOT_FOUND = message(404, "There is no such page.")
_COOKIE = "coord_token"
_TOKEN_IN_COOKIES = re.compile(rf"(?:^|[;,])\s*{_COOKIE}=([0-9a-f]{{32}})\s*(?:[;,]|$)")
#: How long a request waits for a lazy coordinator to start, in seconds.
_START_SECONDS = 1.0
_USER_LENGTH_MAX = 100


def check_authorize(authorize: object, *, may_be_async: bool = False) -> None:
    """Raise TypeError unless `authorize` can be an authorization callback."""
    if not callable(authorize):
        raise TypeError(
            f"authorize={authorize!r} is not a function. The admin page shows tracebacks and operates jobs, so pass a "
            "function that returns the user's name, or None to refuse the request."
        )
    if not may_be_async and any(map(inspect.iscoroutinefunction, (authorize, type(authorize).__call__))):
        raise TypeError("authorize is an async function, which WSGI cannot await. Pass a regular function.")


def user_in(result: object) -> str:
    """Return the user's name, given the result of an authorization callback. Return "" if the request is refused.

    Raises TypeError for other true values, such as a coroutine or a redirect to the login page.
    """
    if result is True:
        return "dashboard"
    if isinstance(result, str) or not result:
        return shortened(str(result or ""), _USER_LENGTH_MAX).encode(errors="replace").decode()
    if inspect.iscoroutine(result):
        result.close()
    raise TypeError(
        f"authorize returned a {type(result).__name__}, so the request was refused. Return the user's name or True to "
        "allow a request, and None or False to refuse it."
    )


def routed(environ: Mapping[str, Any], path: str, page: str) -> dict[str, Any]:
    """Return the environment for `Mount.respond`, after a framework has routed the request for `path` to `page`."""
    mount = path.removesuffix(f"/{page}")
    script_name = mount.encode(errors="replace").decode("latin-1")
    return {**environ, "SCRIPT_NAME": script_name, "PATH_INFO": f"/{page}" if page else path.removeprefix(mount)}


class Mount:
    def __init__(self, here: Handle, settings: str | None = None) -> None:
        """Raise TypeError or ValueError for an invalid argument. Starts nothing."""
        check_editor_prefix(settings)
        self._settings = settings
        self._here = here.sync if isinstance(here, coord.aio.Coordinator) else here
        if not isinstance(self._here, Coordinator):
            raise TypeError(f"The admin page cannot use {here!r}. Pass a coordinator, such as coord.from_env().")
        self._health: tuple[object, Health] | None = None

    def respond(
        self,
        environ: Mapping[str, Any],
        read: Callable[[int], bytes],
        user: str,
        *,
        may_operate: bool = True,
        may_edit: bool = True,
    ) -> Response:
        """Return the response to the request of a user who may view the admin page. Blocks for a few seconds at most.

        `read` returns up to the given number of bytes of the request's body.
        """
        path, method = environ.get("PATH_INFO", ""), environ["REQUEST_METHOD"]
        allowed = ("POST",) if path in BODY_BYTES_MAX else ("GET", "HEAD")
        if method not in allowed:
            return message(405, f"Use {allowed[0]} for this path.", ("Allow", ", ".join(allowed)))
        prefix = self._settings if may_edit and self._settings else ""
        if path in ("/coord-settings.json", "/coord-setting") and not prefix:
            return message(403, "You may not view or edit settings.") if self._settings else _NOT_FOUND
        if method == "POST":
            is_allowed = may_operate or path == "/coord-setting"
            if reason := _why_forged(environ) if is_allowed else "You may view jobs, but not operate them.":
                _log.warning("An action of %r on the admin page was refused. %s", user, reason)
                return message(403, reason)
            if refusal := _check_length(environ, BODY_BYTES_MAX[path]):
                return refusal
            body = read(int(environ["CONTENT_LENGTH"]))
            return self._act(body, user) if path == "/action" else self._edit(body, user, prefix)
        if path == "/coord-settings.json":
            try:
                return json_response(200, json.dumps(list_settings(caller_of(self._here), prefix)))
            except CoordError as error:
                return message(503, str(error))
        if path == "/session.json":
            return _session(environ, may_operate, bool(prefix))
        if path.endswith(".json"):
            with suppress(CoordError):  # the response has the reason
                caller_of(self._here).await_start(_START_SECONDS)
        return answer_page(self._current_health(), environ, redact=False) or _NOT_FOUND

    def _current_health(self) -> Health:
        # The object caches the report. `coord.testing.in_memory` replaces the backend.
        backend, known = backend_of(self._here), self._health
        if known is None or known[0] is not backend:
            known = self._health = backend, backend.health()
        return known[1]

    def _act(self, body: bytes, user: str) -> Response:
        try:
            action = parse_action(body)
        except (ValueError, TypeError, ConfigurationError) as error:
            return message(400, str(error))
        try:
            status, reply = 200, perform(caller_of(self._here), action, user)
        except CoordError as error:
            is_down = isinstance(error, Unavailable | OutcomeUnknown | ClosedError)
            status, reply = 404 if isinstance(error, UnknownJob) else 503 if is_down else 409, {"message": str(error)}
        # A warning, because the default logging configuration drops lower levels.
        _log.warning(
            "Admin page user %r asked to %s %s %r: %r",
            user,
            action.action,
            action.subject,
            action.name,
            reply["message"],
        )
        return json_response(status, json.dumps(reply))

    def _edit(self, body: bytes, user: str, prefix: str) -> Response:
        try:
            edit = parse_edit(body, prefix)
        except ValueError as error:
            return message(400, str(error))
        outcome = "saved"
        try:
            revision = apply_edit(caller_of(self._here), edit)
            response = json_response(200, json.dumps({"message": "Saved.", "state": {"revision": str(revision)}}))
        except (ValueError, CoordError) as error:
            outcome = type(error).__name__  # the error's text may quote a part of the value
            response = _edit_failure(error)
        _log.warning("Admin page user %r asked to change setting %r: %s", user, edit.key, outcome)
        return response


def _edit_failure(error: Exception) -> Response:
    if isinstance(error, Conflict):
        return message(
            409, "Another client has changed or deleted this key. Your edit was not saved. Review the value."
        )
    return message(503 if isinstance(error, Unavailable | OutcomeUnknown | ClosedError) else 400, str(error))


def _check_length(environ: Mapping[str, Any], limit: int) -> Response | None:
    """Return a refusal unless the request declares a body of up to `limit` bytes."""
    length = str(environ.get("CONTENT_LENGTH") or "")
    if not re.fullmatch("[0-9]{1,18}", length):
        return message(411, "The request has no valid Content-Length.")
    return message(413, f"The body is larger than {limit} bytes.") if int(length) > limit else None


def _session(environ: Mapping[str, Any], may_operate: bool, may_edit: bool) -> Response:
    """Return the CSRF token, and store it in a cookie. Workers then need no shared secret to check it."""
    token = next(iter(_cookie_tokens(environ)), None) or secrets.token_hex(16)
    # The default path is the mount point as the browser sees it, even behind a proxy that adds a prefix.
    cookie = f"{_COOKIE}={token}; HttpOnly; SameSite=Strict"
    session = {"actions": may_operate, "settings": may_edit, "token": token}
    return json_response(200, json.dumps(session), ("Set-Cookie", cookie))


def _cookie_tokens(environ: Mapping[str, Any]) -> list[str]:
    return _TOKEN_IN_COOKIES.findall(environ.get("HTTP_COOKIE", "").replace(";", ";;"))


def _why_forged(environ: Mapping[str, Any]) -> str:
    """Return why a request may come from another site, or "".

    The token alone is not enough. A permissive CORS policy reveals it, and a sibling domain can set the cookie.
    """
    if (site := environ.get("HTTP_SEC_FETCH_SITE")) is not None:
        if site != "same-origin":
            return "The request comes from another site."
    elif (origin := environ.get("HTTP_ORIGIN")) is not None and not _is_own(origin, environ):
        return "The request's Origin differs from its Host. A proxy must pass on Host or set X-Forwarded-Host."
    token = environ.get("HTTP_X_COORD_TOKEN", "").encode(errors="replace")
    if not any(hmac.compare_digest(token, known.encode()) for known in _cookie_tokens(environ)):
        return f"The header X-Coord-Token does not match the cookie {_COOKIE}. Reload the page."
    return ""


def _is_own(origin: str, environ: Mapping[str, Any]) -> bool:
    hosts = f"{environ.get('HTTP_HOST', '')},{environ.get('HTTP_X_FORWARDED_HOST', '')}".lower().split(",")
    try:
        return urlsplit(origin.lower()).netloc in filter(None, map(str.strip, hosts))
    except ValueError:
        return False

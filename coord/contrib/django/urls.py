"""The dashboard for Django: `path("coord", include("coord.contrib.django.urls"))`.

Viewing needs the permission "coord_contrib.view_dashboard". "coord_contrib.operate_jobs" also allows the actions.
With `{"settings": PREFIX}` as the third argument of `path`, "coord_contrib.edit_settings" allows editing those keys.
"""

import re
from functools import cache
from typing import Any

from django.conf import global_settings, settings
from django.db import transaction
from django.http import HttpResponse, HttpResponsePermanentRedirect
from django.urls import NoReverseMatch, is_valid_path, re_path, reverse
from django.views.decorators.csrf import csrf_exempt

import coord.contrib.django
from coord.contrib._mount import PAGES, REFUSED, Mount, routed, user_in
from coord.errors import ConfigurationError
from coord.metrics.pages import text_response

_REFUSED_PAGE = text_response(
    403,
    "You are logged in, but you are not allowed to view this admin page.\n"
    "Ask an administrator for the permission coord_contrib.view_dashboard.",
)


@cache
def _mount(prefix: str | None) -> Mount:
    return Mount(coord.contrib.django.here, prefix)


def _dashboard(request: Any, page: str = "", settings: str | None = None) -> Any:
    if not hasattr(request, "user"):
        raise ConfigurationError(
            "The admin page cannot identify the user. Install django.contrib.auth and its AuthenticationMiddleware."
        )
    user, response = request.user, REFUSED if page else _REFUSED_PAGE
    if not user.is_authenticated and not page:  # the page's script cannot use a login form
        from django.contrib.auth.views import redirect_to_login  # fails unless the app is installed

        return redirect_to_login(request.get_full_path(), _login_url())
    may_operate = user.is_authenticated and user.has_perm("coord_contrib.operate_jobs")
    may_edit = user.is_authenticated and user.has_perm("coord_contrib.edit_settings")
    if may_operate or may_edit or (user.is_authenticated and user.has_perm("coord_contrib.view_dashboard")):
        environ = routed(request.META, request.path, page)
        name = user_in(str(user.get_username()) or True)
        response = _mount(settings).respond(environ, request.read, name, may_operate=may_operate, may_edit=may_edit)
    headers = dict(response.headers)
    if location := headers.get("Location"):  # Django's test client needs the `url` that only its redirect classes have
        return HttpResponsePermanentRedirect(location, content=response.body, status=response.status, headers=headers)
    return HttpResponse(response.body, status=response.status, headers=headers)


def _login_url() -> Any:
    """Return LOGIN_URL, or the admin's login page if the project has no other."""
    if settings.LOGIN_URL == global_settings.LOGIN_URL and not is_valid_path(settings.LOGIN_URL):
        try:
            return reverse("admin:login")
        except NoReverseMatch:
            pass
    return settings.LOGIN_URL


# `Mount` has its own CSRF check, which also protects projects that lack Django's middleware. An action waits for a job,
# and must not keep a transaction open meanwhile.
_view = csrf_exempt(transaction.non_atomic_requests(_dashboard))
# The view checks the login itself. LoginRequiredMiddleware would redirect to LOGIN_URL even if that page is missing.
# Django has a decorator that sets this attribute, but only since version 5.1.
_view.login_required = False

app_name = "coord"
# The prefix may lack its slash. Only then does Django route "/coord" here, regardless of APPEND_SLASH and later routes.
urlpatterns = [
    re_path(r"^(?:/)?$", _view, name="dashboard"),
    # A wildcard would also match the application's "/coordinates.json".
    re_path(rf"^(?:/)?(?P<page>{'|'.join(map(re.escape, PAGES))})$", _view),
]

"""A replacement for Django's ``SessionMiddleware`` that keeps ``session_key`` short and stable.

Django's middleware copies ``session_key`` into the cookie. This one then appends the read-your-writes token,
so the application never sees it. Both set the same cookie, so a site can switch between them at any time.
"""

from collections.abc import Callable

from django.conf import settings
from django.contrib.sessions import middleware
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse

from kvgossip.django import client_arguments, session_prefix
from kvgossip.django.sessions import SessionStore, current_request

_DJANGOS = "django.contrib.sessions.middleware.SessionMiddleware"


class SessionMiddleware(middleware.SessionMiddleware):
    """Keeps the read-your-writes token in the cookie alone, for sync and async views.

    With another ``SESSION_ENGINE``, it behaves like Django's middleware.
    """

    adds_token_to_cookie = True
    """``SessionStore`` looks for this attribute among the classes in ``MIDDLEWARE``."""

    def __init__(self, get_response: Callable[[HttpRequest], object]) -> None:
        super().__init__(get_response)
        if not issubclass(self.SessionStore, SessionStore):
            return
        client_arguments()  # report a bad setting when the server starts
        session_prefix()
        path, paths = f"{type(self).__module__}.{type(self).__qualname__}", settings.MIDDLEWARE or ()
        if path in paths and _DJANGOS in paths:  # Django's could overwrite the cookie, and drop the token
            raise ImproperlyConfigured(f"{path} replaces {_DJANGOS}; remove the latter from MIDDLEWARE")

    def process_request(self, request: HttpRequest) -> None:
        super().process_request(request)
        if isinstance(request.session, SessionStore):
            request.session._hides_token = True
            current_request.set(request)

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        current_request.set(None)
        response = super().process_response(request, response)
        session, name = getattr(request, "session", None), settings.SESSION_COOKIE_NAME
        cookie = response.cookies.get(name)
        if isinstance(session, SessionStore) and cookie is not None and cookie.value == session.session_key:
            response.cookies[name] = session._session_key  # this keeps the cookie's attributes
        return response

"""Server-side sessions for Flask.

    app.session_interface = Sessions(Client("http://n1:7700,http://n2:7700"), prefix="shop/sessions/")

The cookie is ``ID.TOKEN``: a random session ID, and a token that gives the browser read-your-writes
consistency on any node. A logout *revokes* the ID: besides deleting the session, it writes a marker that
keeps the session from loading even if a concurrent save on another node wins over the delete.
``kvgossip.client.web_session`` has the details.

Cookies and ``Vary`` follow Flask's ``SecureCookieSessionInterface``, with five differences:

* A session is loaded on first use, so a request that does not use it needs no node.
* ``session.clear()`` revokes the ID. What the request stores afterwards, such as a flashed message, goes
  into a new session.
* A request saves only the items that it changed (a three-way merge), so a slow request does not restore a
  login that another request has removed with ``session.pop``.
* Removing the last item keeps the ID in the cookie, because an overlapping request may store an item under
  it, and either response may reach the browser last. A marker hides the removed items. A later request
  stores any change under a new ID.
* A request that finds the session empty and leaves it so does not delete the cookie, which may by then be
  that of an overlapping login. Only ``clear`` and ``regenerate`` do.
"""

import math
import secrets
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from typing import Any

from flask import Flask, Request, Response, current_app, has_app_context
from flask.sessions import SecureCookieSession, SessionInterface, SessionMixin, session_json_serializer
from werkzeug.local import LocalProxy

from kvgossip.client.arguments import Duration, duration_text
from kvgossip.client.async_client import AsyncClient
from kvgossip.client.client import Client
from kvgossip.client.entry import Entry
from kvgossip.client.errors import Unavailable, UnreachableError
from kvgossip.client.retry import clamp_ttl
from kvgossip.client.values import JSON
from kvgossip.client.web_session import Removal, WebSession, hash_id, split_cookie

RENEW_FRACTION = 0.1
"""A non-permanent session that is only read gets a new TTL after this share of its TTL has passed."""
_MESSAGES = "_flashes"
"""The item in which ``flask.flash`` keeps its list of messages."""


class Session(SecureCookieSession):
    """The type of ``flask.session``: a dictionary that is loaded on first use."""

    def __init__(self, initial: Mapping[str, Any] | None = None) -> None:
        super().__init__(initial)
        self._id = ""
        self._visitor: WebSession | None = None
        """The visitor's stored session, or None if none is loaded or stored yet."""
        self._entry: Entry | None = None
        """The stored version that the items are based on."""
        self._token = ""
        """The token in the request's cookie."""
        self._was_emptied = False
        """True if an earlier request removed the last item, so that the ID must not be used for new items."""
        self._is_cleared = False
        self._loader: Callable[[Session], None] | None = None
        """Loads the stored items on first use, and is then removed."""

    @property
    def id(self) -> str:
        """The secret that identifies the session. Empty until a new session is saved."""
        self._ensure_loaded()
        return "" if self._is_cleared or self._was_emptied else self._id

    def clear(self) -> None:
        """Remove all items, and revoke the session's ID at the end of the request."""
        self._ensure_loaded()
        super().clear()
        self._is_cleared = True

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        """Copy and pickle the items without the connections."""
        return type(self), (dict(self),)

    @property
    def _is_loaded(self) -> bool:
        return self._loader is None

    def _ensure_loaded(self) -> None:
        self.accessed = True
        if self._loader is not None:
            self._loader(self)


def _with_lazy_load(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def load_and_call(session: Session, /, *args: Any, **kwargs: Any) -> Any:
        session._ensure_loaded()
        return method(session, *args, **kwargs)

    return load_and_call


# The methods of dict do not call each other, so each has to trigger the load.
for _name in (
    *("__contains__", "__getitem__", "__iter__", "__len__", "__reversed__", "get", "items", "keys", "values"),
    *("__delitem__", "__ior__", "__setitem__", "pop", "popitem", "setdefault", "update"),
    *("__eq__", "__ne__", "__or__", "__repr__", "__ror__", "copy"),
):
    setattr(Session, _name, _with_lazy_load(getattr(SecureCookieSession, _name)))


class Sessions(SessionInterface):
    """Flask's session interface, backed by kvgossip. It needs no ``SECRET_KEY``."""

    serializer = session_json_serializer
    session_class = Session

    def __init__(
        self, client: Client, *, ttl: Duration | str | None = None, prefix: str | None = None
    ) -> None:
        """Store sessions through ``client``, in keys that start with ``prefix``.

        ``ttl`` is how long an unused session lasts, by default ``PERMANENT_SESSION_LIFETIME``. With
        ``SESSION_REFRESH_EACH_REQUEST = False``, it counts from the last change instead.

        ``prefix`` is required, because applications that share one accept each other's logins.
        """
        if prefix is None:
            raise TypeError(
                'prefix must be given, and differ between applications, as in prefix="shop/sessions/";'
                ' prefix="sessions/" keeps the sessions of an earlier release'
            )
        _check_arguments(client, prefix)
        self._client = client
        self._ttl = _parse_ttl(ttl)
        self._prefix = prefix

    def open_session(self, app: Flask, request: Request) -> Session:
        session = self.session_class()
        id_, token = split_cookie(request.cookies.get(self.get_cookie_name(app), ""))
        if id_:
            session._loader = lambda session: self._load(session, id_, token)
        return session

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        if not isinstance(session, Session):
            return  # it could not be opened, and the view has not run
        if not session.accessed and not session.modified:
            return
        response.vary.add("Cookie")
        if not session._is_loaded and not session.modified:
            return  # its items were not used, or loading them has failed
        if session:
            self._save_items(app, session, response)
        elif session._is_cleared:
            self._revoke(app, session)
            self._delete_cookie(app, response)
        elif session.modified and session._visitor is not None and self._decode(session._entry):
            self._remove_last_items(app, session, session._visitor, response)

    def regenerate(self, session: SessionMixin) -> None:
        """Give the session a new ID and revoke the old one. Call it at login, against session fixation.

        If another request has logged out meanwhile, only this request's changes are kept.
        """
        if isinstance(session, LocalProxy):
            session = session._get_current_object()
        assert isinstance(session, Session)
        session._ensure_loaded()
        if session._visitor is not None and not session._is_cleared:
            self._rebase(session, self._read(session._visitor))
        self._revoke(current_app if has_app_context() else None, session)
        session.modified = session._is_cleared = True  # if no items follow, the revoked cookie is deleted

    def _load(self, session: Session, id_: str, token: str) -> None:
        web_session = self._open_web_session(id_, token)
        entry = self._read(web_session)
        if any(removal.token_hash == hash_id(token) for removal in web_session.removals):
            entry = None  # this is the cookie from before the removal, which may have been a logout
        if session._is_loaded:
            return  # a thread with a copy of the request context was faster
        if entry is not None:  # an unknown ID is dropped, which prevents session fixation
            # Calling ``dict`` directly neither triggers another load nor marks the session as modified.
            dict.update(session, self._decode(entry))
            session._id, session._visitor, session._entry = id_, web_session, entry
            session._token, session._was_emptied = token, bool(web_session.removals)
        session._loader = None

    def _read(self, web_session: WebSession) -> Entry | None:
        """Load the stored session without the items that a marker names."""
        entry = web_session.load()
        if entry is None or not web_session.removals:
            return entry
        removed = web_session.removed_names
        items = {name: value for name, value in self._decode(entry).items() if name not in removed}
        shown = {digest for removal in web_session.removals for digest in removal.message_hashes}
        if messages := [message for message in _pop_messages(items) if self._hash(message) not in shown]:
            items[_MESSAGES] = messages
        return replace(entry, body=self._encode(items))

    def _remove_last_items(
        self, app: Flask, session: Session, web_session: WebSession, response: Response
    ) -> None:
        items = self._decode(session._entry)
        messages = _pop_messages(items)
        removal = Removal(list(items), [self._hash(message) for message in messages], hash_id(session._token))
        web_session.mark_removed(removal, self._ttl_s(app))
        assert session._entry is not None
        if web_session.expire_early(session._entry, self._ttl_s(app)):
            self._set_cookie(app, session, web_session, response)
        # Otherwise another request has ended the session, and may have sent the cookie of a new one. That
        # cookie must go if this request can be a logout.
        elif removal.names:
            self._delete_cookie(app, response)

    def _save_items(self, app: Flask, session: Session, response: Response) -> None:
        """Create, update or renew a session that has items, and set its cookie if necessary."""
        if session._is_cleared:  # the items were added after ``clear``, so they go into a new session
            self._revoke(app, session)
        web_session = session._visitor
        ttl = self._ttl_s(app)
        if web_session is not None and session._was_emptied:
            self._move_if_due(app, session, web_session, response)
        elif self.should_set_cookie(
            app, session
        ):  # it is modified, or permanent and refreshed by each request
            if web_session is None:
                web_session = self._create(session, ttl)
            elif not self._update(session, web_session, ttl):
                return  # the session has ended meanwhile
            self._set_cookie(app, session, web_session, response)
        elif web_session is not None and session._entry is not None:  # it is stored, and was only read
            if self._should_renew(app, session):
                with suppress(UnreachableError, Unavailable):  # the next request tries again
                    web_session.renew(ttl)
            # A stalled read probably waited for a write that was lost with its node. A cookie with a current
            # token spares the next request that wait.
            if web_session.has_stalled:
                self._set_cookie(app, session, web_session, response)

    def _move_if_due(self, app: Flask, session: Session, old: WebSession, response: Response) -> None:
        """Save or renew a session that was once emptied, under a new ID.

        Under the old ID, a new login would be open to old cookies, and a renewal would outlast the marker.
        """
        is_changed = self.should_set_cookie(app, session)
        if not is_changed and not self._should_renew(app, session):
            return
        inherited = self._decode(session._entry)
        try:
            if inherited:  # they may include a login that has ended meanwhile
                if (newer := self._read(old)) is None:
                    return
                self._rebase(session, newer)
                for name in inherited.keys() & old.removed_names:  # even if this request has changed it
                    session.pop(name, None)
            if session:
                self._set_cookie(app, session, self._create(session, self._ttl_s(app)), response)
                old.client.delete(old.key, retry=True)
        except UnreachableError, Unavailable:
            if is_changed:
                raise

    def _should_renew(self, app: Flask, session: Session) -> bool:
        if session._entry is None or not app.config["SESSION_REFRESH_EACH_REQUEST"]:
            return False
        return _is_due_for_renewal(session._entry, self._ttl_s(app))

    def _delete_cookie(self, app: Flask, response: Response) -> None:
        response.delete_cookie(self.get_cookie_name(app), **self._cookie_attributes(app))

    def _set_cookie(self, app: Flask, session: Session, web_session: WebSession, response: Response) -> None:
        response.set_cookie(
            self.get_cookie_name(app),
            f"{session._id}.{web_session.client.session}",
            expires=self.get_expiration_time(app, session),
            **self._cookie_attributes(app),
        )

    def _create(self, session: Session, ttl: float) -> WebSession:
        id_, body = secrets.token_urlsafe(24), self._encode(session)
        web_session = self._open_web_session(id_, "")
        written = web_session.client.set(web_session.key, body, type=JSON, ttl=ttl, retry=True)
        session._id, session._visitor = id_, web_session
        session._entry = Entry(web_session.key, body, JSON, written.etag)
        session._was_emptied = False
        return web_session

    def _update(self, session: Session, web_session: WebSession, ttl: float) -> bool:
        """Save this request's changes. Return False if the session has ended meanwhile."""
        while session._entry is not None:
            body = self._encode(session)
            if body == session._entry.body:
                return web_session.renew(ttl)
            if web_session.update(body, JSON, ttl, replaces=session._entry):
                return True
            self._rebase(session, self._read(web_session))
        return False

    def _rebase(self, session: Session, newer: Entry | None) -> None:
        """Reapply this request's changes on top of ``newer``, the version that is stored now.

        If ``newer`` is None, the session has ended, and only this request's changes remain.
        """
        base = self._decode(session._entry)
        merged = self._decode(newer)
        dumps = self.serializer.dumps
        for name in base.keys() - session.keys():
            merged.pop(name, None)
        for name, value in session.items():
            if name not in base or dumps(value) != dumps(base[name]):
                merged[name] = value
        dict.clear(session)
        dict.update(session, merged)
        session._entry = newer

    def _revoke(self, app: Flask | None, session: Session) -> None:
        if session._visitor is not None:
            session._visitor.revoke(0 if app is None else self._ttl_s(app))
        session._id = ""
        session._visitor = session._entry = None
        session._is_cleared = session._was_emptied = False

    def _encode(self, items: Mapping[str, Any]) -> bytes:
        return self.serializer.dumps(dict(items)).encode()

    def _hash(self, message: object) -> str:
        return hash_id(self.serializer.dumps(message))

    def _decode(self, entry: Entry | None) -> dict[str, Any]:
        """Return the stored items. Unreadable data is an empty session, as an invalid cookie is in Flask."""
        try:
            items = None if entry is None else self.serializer.loads(entry.body.decode())
        except ValueError:
            return {}
        return items if isinstance(items, dict) else {}

    def _cookie_attributes(self, app: Flask) -> dict[str, Any]:
        """A browser deletes a cookie only if these are the attributes that it was set with."""
        attributes: dict[str, Any] = {
            "domain": self.get_cookie_domain(app),
            "path": self.get_cookie_path(app),
            "secure": self.get_cookie_secure(app),
            "httponly": self.get_cookie_httponly(app),
            "samesite": self.get_cookie_samesite(app),
        }
        if hasattr(self, "get_cookie_partitioned"):  # since Flask 3.1
            attributes["partitioned"] = self.get_cookie_partitioned(app)
        return attributes

    def _ttl_s(self, app: Flask) -> float:
        return clamp_ttl(self._ttl or app.permanent_session_lifetime)

    def _open_web_session(self, id_: str, token: str) -> WebSession:
        return WebSession(self._client, token, self._prefix + hash_id(id_))


def _check_arguments(client: object, prefix: object) -> None:
    # Unlike ``isinstance``, this does not resolve a ``LocalProxy``, which may need a request.
    if issubclass(type(client), AsyncClient):
        raise TypeError(
            "client must be a Client, not an AsyncClient, because Flask's sessions are synchronous"
        )
    if client is None or issubclass(type(client), str | bytes | list | tuple | dict | type):
        raise TypeError(f"client must be a Client, not {type(client).__name__}; write Sessions(Client(url))")
    if not issubclass(type(prefix), str | LocalProxy):
        raise TypeError(f"prefix must be a string such as 'shop/sessions/', not {type(prefix).__name__}")


def _parse_ttl(ttl: Duration | str | None) -> float | None:
    """Return seconds, or None for the application's lifetime. Text usually comes from the environment."""
    if not ttl:
        return None
    with suppress(TypeError, ValueError):
        ttl_s = clamp_ttl(float(duration_text("ttl", ttl)) if isinstance(ttl, str) else ttl)
        if not math.isnan(ttl_s):
            return ttl_s
    raise ValueError(f"ttl must be a number of seconds, a timedelta or a duration such as '1h', not {ttl!r}")


def _pop_messages(items: dict[str, Any]) -> list[object]:
    return list(items.pop(_MESSAGES)) if isinstance(items.get(_MESSAGES), list) else []


def _is_due_for_renewal(entry: Entry, ttl_s: float) -> bool:
    if entry.expires_ms is None:
        return False
    remaining_s = entry.expires_ms / 1_000 - time.time()
    return remaining_s <= ttl_s * (1 - RENEW_FRACTION)

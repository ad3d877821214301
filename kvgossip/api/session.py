"""``Kv-Session``: a client reads its own writes, and nothing older than it has read, on any node.

    Kv-Session: new        the first request; each response has the token for the next one
    Kv-Session: …, …       several tokens, after concurrent requests
    Cookie: kv-session=…   the same for browsers, and for proxies that keep cookies

A stream knows its token only at its end, so JSON Lines have it as their last line. Their headers have it too
if the response is short. A watch has tokens of its own. ``service/caller.py`` implements the guarantee.
"""

from typing import NamedTuple

from kvgossip.api.http.request import Request, RequestKey
from kvgossip.errors import TokenError
from kvgossip.service.caller import Caller
from kvgossip.service.sessions import NEW, SessionCache, SessionToken

SESSION_HEADER = "Kv-Session"
SESSION_COOKIE = "kv-session"
HEADER_DELAY_S = 0.1
HEADER_DELAY_BYTES = 64 << 10
"""A stream with a session begins after this time, or when it has this many bytes or has ended."""


class SessionReply(NamedTuple):
    """Returns the token in each way in which one came."""

    caller: Caller
    in_header: bool
    in_cookie: bool

    def headers(self) -> dict[str, str]:
        token = self.caller.token()
        return ({SESSION_HEADER: token} if self.in_header else {}) | (
            _cookie(token) if self.in_cookie else {}
        )

    def headers_when_behind(self) -> dict[str, str]:
        """A web page cannot replace its cookie, so there a new session begins."""
        return _cookie(NEW) if self.in_cookie else {}

    def last_line(self) -> bytes:
        """What JSON Lines end with. Nothing for a cookie, which only headers can set."""
        return b'{"session": "%b"}\n' % self.caller.token().encode() if self.in_header else b""


SESSION = RequestKey[SessionReply]("session")


def find_session(sessions: SessionCache, request: Request) -> tuple[SessionToken | None, bool, bool]:
    """Return the session of a request, and whether it has the header and the cookie.

    Raises ``TokenError``."""
    token, cookies = request.headers.get(SESSION_HEADER), request.headers.get("Cookie", "")
    cookie = None
    if SESSION_COOKIE in cookies:
        cookie = dict(part.strip().partition("=")[::2] for part in cookies.split(";")).get(SESSION_COOKIE)
    if token is not None:
        return sessions.read(token.strip()), True, cookie is not None
    if cookie is None:
        return None, False, False
    try:
        return sessions.read(cookie), False, True
    except TokenError:  # a page cannot remove it, and another cluster on this host may have set it
        return sessions.read(NEW), False, True


def _cookie(token: str) -> dict[str, str]:
    return {"Set-Cookie": f"{SESSION_COOKIE}={token}; Path=/; HttpOnly; SameSite=Lax"}

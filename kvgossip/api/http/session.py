"""HTTP transport of session tokens, which give read-your-writes and monotonic reads on any node.

    Kv-Session: new        the first request; each response has the token for the next one
    Kv-Session: …, …       several tokens, after concurrent requests
    Cookie: kv-session=…   the same for browsers, and for proxies that keep cookies

The final token of a stream is known only at its end, so JSON Lines responses send it as their last line. A
short response also has it in its headers. Watches use separate tokens.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from kvgossip.errors import TokenError
from kvgossip.service.caller import Caller
from kvgossip.service.sessions import NEW, SessionCache, SessionToken

SESSION_HEADER = "Kv-Session"
SESSION_COOKIE = "kv-session"
HEADER_DELAY_S = 0.1
HEADER_DELAY_BYTES = 64 << 10
"""A stream with a session delays its headers until it ends or reaches this time or size."""


class RequestSession(Struct):
    token: SessionToken
    in_header: bool
    in_cookie: bool


class SessionReply(NamedTuple):
    """Returns the updated token as a header, a cookie or both, matching the request."""

    caller: Caller
    in_header: bool
    in_cookie: bool

    def headers(self) -> dict[str, str]:
        token = self.caller.token()
        return ({SESSION_HEADER: token} if self.in_header else {}) | (
            _cookie(token) if self.in_cookie else {}
        )

    def headers_when_behind(self) -> dict[str, str]:
        """Return the headers for the error that this node lacks writes that the session has seen.

        A cookie session is restarted, because a web page cannot clear the ``HttpOnly`` cookie and could
        otherwise keep failing.
        """
        return _cookie(NEW) if self.in_cookie else {}

    def last_line(self) -> bytes:
        """Return the final JSON line with the token, or nothing for a cookie-only session."""
        return b'{"session": "%b"}\n' % self.caller.token().encode() if self.in_header else b""


def find_session(sessions: SessionCache, headers: Mapping[str, str]) -> RequestSession | None:
    """Return a request's session, if it has one. The header takes precedence over the cookie.

    Raises ``TokenError`` for an invalid header. An invalid cookie starts a new session.
    """
    token = headers.get(SESSION_HEADER)
    cookies = headers.get("Cookie", "")
    cookie = None
    if SESSION_COOKIE in cookies:
        cookie = dict(part.strip().partition("=")[::2] for part in cookies.split(";")).get(SESSION_COOKIE)
    if token is not None:
        return RequestSession(sessions.read(token.strip()), in_header=True, in_cookie=cookie is not None)
    if cookie is None:
        return None
    try:
        return RequestSession(sessions.read(cookie), in_header=False, in_cookie=True)
    except TokenError:  # another cluster on this host may have set the cookie, and a page cannot clear it
        return RequestSession(sessions.read(NEW), in_header=False, in_cookie=True)


def _cookie(token: str) -> dict[str, str]:
    return {"Set-Cookie": f"{SESSION_COOKIE}={token}; Path=/; HttpOnly; SameSite=Lax"}

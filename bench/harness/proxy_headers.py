"""The headers that a reverse proxy adds, which the load generators send to every HTTP/1.1 server.

No two requests have the same ID, so a server gains nothing from caching whole request heads.
``wrk.lua`` sends the same headers.
"""

from itertools import count
from secrets import token_hex

_LINES = (
    b"X-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: https\r\nX-Real-IP: 192.0.2.7\r\n"
    b"X-Request-ID: " + token_hex(8).encode() + b"%016x\r\n"
)
"""The ID has 32 hexadecimal digits, like nginx's. Half are a counter, which is cheaper than random digits."""
_request_numbers = count()


def next_proxy_headers() -> bytes:
    """Return the header lines for one request. Each ends with CRLF."""
    return _LINES % next(_request_numbers)


def next_proxy_header_fields() -> dict[str, str]:
    """Return the headers for one request by name."""
    return dict(line.split(": ") for line in next_proxy_headers().decode().splitlines())

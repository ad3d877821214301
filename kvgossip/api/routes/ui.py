"""The routes of the pages for people with a browser. They hold nothing, so everybody may have them."""

from kvgossip.api.routes.adapters import Handler, plain
from kvgossip.api.routes.route import NOBODY_ASKS, Good, Route, reading
from kvgossip.api.ui import handlers as pages

_HEADERS = ("ETag", "Referrer-Policy")


def _page(path: str, handler: Handler, summary: str) -> tuple[Route, ...]:
    shown = Good(200, "The HTML page", _HEADERS, "text/html", "")
    same = Good(304, "The cached page is still current", _HEADERS)
    return reading(path, plain(handler), NOBODY_ASKS, summary, shown, same)


OF_PAGES: tuple[Route, ...] = (
    *reading(
        "/",
        plain(pages.home),
        NOBODY_ASKS,
        "Redirect to the web UI",
        Good(303, "A redirect to /ui", ("Location",), "text/plain", ""),
    ),
    *_page("/ui", pages.operators, "Serve the web UI"),
    *_page(
        "/ui/lab", pages.laboratory, "Serve the lab, which visualizes replication (requires --allow-faults)"
    ),
)

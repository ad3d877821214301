"""A hint for whoever uploads a file with ``curl -F``: the whole form is stored, boundaries included."""

from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer

_HINT = "the whole multipart form was stored; to store only the file, use curl -T FILE instead of -F"


def is_form(content_type: str) -> bool:
    return content_type.lower().startswith("multipart/form-data")


def add_form_hint(request: Request, answer: Answer) -> Answer:
    """Return the answer to a PUT that has stored its body, with ``Kv-Hint`` if that was a form."""
    if is_form(request.headers.get("Content-Type", "")):
        answer.add_headers({"Kv-Hint": _HINT})
    return answer

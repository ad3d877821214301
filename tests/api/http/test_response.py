"""JSON responses: their exact text and their cost."""

import json
from functools import partial
from math import inf

import pytest

from kvgossip.api.http.response import Json, json_response
from tests.api.http.call_counts import count_calls


@pytest.mark.parametrize(
    "document",
    [
        {"empty": [[], {}, ""], "numbers": [1.0, 1e-7, -(2**70)], "nested": {"a": [None, True]}},
        {'quote " and \\': "é😀\n\0"},
        "text",
        {"undecodable path": "\udc80"},
        [inf],
    ],
)
def test_json_is_indented_exactly_as_by_the_standard_library(document: Json) -> None:
    body = json_response(document).encode(is_head=False, connection="").partition(b"\r\n\r\n")[2]
    assert body.decode() == json.dumps(document, indent=2) + "\n"


def test_a_larger_document_takes_no_more_python_calls() -> None:
    small, large = ({"members": [{"name": "n", "phi": 0.5}] * count} for count in (1, 100))
    assert count_calls(partial(json_response, large)) <= count_calls(partial(json_response, small))

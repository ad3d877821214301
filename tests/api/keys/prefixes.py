"""Fills a prefix with numbered keys, and counts them."""

from typing import cast

from tests.api.server import RunningServer


def count(server: RunningServer, kind: str, prefix: str) -> int:
    return cast(int, server.get(f"/v1/{kind}?prefix={prefix}&count").json()["count"])


def fill(server: RunningServer, kind: str, prefix: str, number: int) -> None:
    for index in range(number):
        server.put(f"/v1/{kind}/{prefix}{index:03}", f"value {index}".encode())

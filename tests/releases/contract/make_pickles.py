"""Print ``pickles.json``: what the client returns and raises, pickled, with the attributes of each object.

``make_release`` runs this file with the code of a release, and passes it the URLs of a node and of a server
that is not the API of a node. An object that the release cannot unpickle itself is left out.
"""

import json
import pickle
import sys
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from typing import Any

from django.conf import settings

import kvgossip
from kvgossip.client import errors
from kvgossip.django.sessions import SessionStore
from kvgossip.flask import Session


def results(kv: kvgossip.Client) -> Iterator[object]:
    if has_history := hasattr(kv, "history"):
        kv.history.enable("", keep="1d")
    yield kv.set("key", {"a": 1}, ttl=3600)
    yield kv.get_entry("key")
    yield kvgossip.Change("key", kv.get_entry("key"))
    kv.mv.set("key", "sibling")
    yield kv.mv.get("key")
    if has_history:
        kv.set("key", "second")
        version = kv.history.versions("key")[-1]
        reverted = kv.history.revert("key", version)
        yield from (version, reverted, *reverted.keys, *kv.history.policies())


def exceptions(wrong_url: str) -> Iterator[object]:
    arguments = {
        errors.Refused: {"status": 409, "problem": "old-member"},
        errors.NotReached: {"may_be_done": True, "status": 502},
        errors.NoNode: {"status": 404},
        errors.TooFewCopies: {"copies": 1, "members": 3},
        errors.RequestError: {},
    }
    for cls in vars(errors).values():
        if isinstance(cls, type) and issubclass(cls, errors.RequestError):
            yield cls("message", **next(named for base, named in arguments.items() if issubclass(cls, base)))
    try:
        kvgossip.Client(wrong_url).get("key")
    except errors.NoNode as error:
        yield error


def sessions(url: str) -> Iterator[object]:
    settings.configure(SECRET_KEY="pickles", KVGOSSIP={"url": url})
    store = SessionStore()
    store["user"] = "ada"
    store.save()
    yield from (store, Session({"user": "ada"}))


def attributes(value: Any) -> list[str]:
    if is_dataclass(value):
        return [field.name for field in fields(value)]
    if isinstance(value, Exception):
        return ["args", *vars(value)]
    return list(getattr(value, "_fields", ()))


def main(url: str, wrong_url: str) -> None:
    document = {}
    for value in (*results(kvgossip.Client(url)), *exceptions(wrong_url), *sessions(url)):
        try:
            pickle.loads(data := pickle.dumps(value, protocol=4))
        except (TypeError, AttributeError, pickle.PicklingError) as error:
            print(f"left out {type(value).__name__}: {error}", file=sys.stderr)
            continue
        shown = {name: repr(getattr(value, name)) for name in attributes(value)}
        document[type(value).__name__] = {"pickle": b64encode(data).decode(), "attributes": shown}
    print(json.dumps(document, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])

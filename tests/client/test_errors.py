"""The client's exceptions cross process boundaries like any Python exception."""

import copy
import importlib
import inspect
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor
from unittest.mock import Mock

import pytest

import kvgossip
from kvgossip.client import errors
from kvgossip.client.http.connection_errors import ForeignResponse
from kvgossip.errors import LimitError, StoreError
from kvgossip.runtime.settings import SettingsError

ERRORS = [
    errors.RequestError("message"),
    errors.SettingError("message"),
    errors.UnreachableError("message", maybe_applied=True, status=502),
    errors.UnexpectedResponseError("message", status=404),
    ForeignResponse("message", maybe_applied=True, status=404),
    LimitError("message", limit="name", limit_value=1),
    errors.TooFewReplicasError("message", replicas=1, members=3),
    *(
        kind("message", status=409, problem="name")
        for kind in vars(errors).values()
        if isinstance(kind, type) and issubclass(kind, errors.RejectedError)
    ),
]


@pytest.mark.parametrize("clone", [copy.copy, copy.deepcopy, lambda error: pickle.loads(pickle.dumps(error))])
@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_a_copy_has_the_type_the_message_and_all_attributes(error, clone):
    error.add_note("a note")
    found = clone(error)
    assert (type(found), str(found), found.args) == (type(error), "message", ("message",))
    assert vars(found) == vars(error)


def public_exceptions():
    """The exceptions of the package, the integrations and the member hook, and all their subclasses."""
    modules = ["errors", "flask", "openfeature", "runtime.settings", "embedded.node"]
    modules += ["django.cache", "django.sessions", "django.middleware"]
    values = [getattr(kvgossip, name) for name in dir(kvgossip)]
    for name in modules:
        module = importlib.import_module(f"kvgossip.{name}")
        classes = [value for value in vars(module).values() if type(value) is type]
        values += [kind for kind in classes if kind.__module__ == module.__name__]
    found = [value for value in values if inspect.isclass(value) and issubclass(value, BaseException)]
    for kind in found:
        if issubclass(kind, errors.RequestError | StoreError | SettingsError):
            found += kind.__subclasses__()
    return sorted(set(found), key=lambda kind: kind.__name__)


@pytest.mark.parametrize("arguments", [(), ("message",)])
def test_every_public_exception_can_be_built_from_a_message_or_from_nothing(arguments):
    kinds = public_exceptions()
    assert {kvgossip.Conflict, ForeignResponse, LimitError, SettingsError} <= set(kinds)
    for kind in kinds:
        with pytest.raises(kind):
            Mock(side_effect=kind)()
        error = kind(*arguments)
        for found in error, copy.copy(error), copy.deepcopy(error), pickle.loads(pickle.dumps(error)):
            assert (type(found), str(found), vars(found)) == (kind, "".join(arguments), vars(error))


def conflict(url):
    with kvgossip.Client(url) as kv:
        kv.set("errors/missing", 1, if_match='"other"')


@pytest.mark.slow
def test_an_error_in_a_worker_reaches_the_parent(server):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        error = pool.submit(conflict, f"http://127.0.0.1:{server.port}").exception(120)
    assert isinstance(error, kvgossip.Conflict)
    assert (error.status, error.problem) == (412, "precondition-failed")

import pytest
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.exception import ErrorCode, ProviderNotReadyError
from openfeature.flag_evaluation import Reason
from openfeature.provider import ProviderStatus

import kvgossip.openfeature
from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.openfeature import Flags
from kvgossip.replica.watches import cursor
from tests.api.server import memory_node, serving
from tests.waiting import until


def test_flags_have_types_and_defaults_and_emit_change_events(server, monkeypatch):
    kv = Client(f"http://127.0.0.1:{server.port}")
    kv.delete_prefix("flags/")
    for name, value in {"ui": True, "share": 0.5, "limit": 3, "colour": "blue", "sizes": [1, 2]}.items():
        kv.set(f"flags/{name}", value)
    changed = []
    api.add_handler(
        ProviderEvent.PROVIDER_CONFIGURATION_CHANGED,
        lambda details: changed.extend(details.flags_changed),
    )
    api.set_provider(Flags(kv))
    flags = api.get_client()
    until(lambda: flags.get_boolean_value("ui", False), "it is ready")
    assert flags.get_float_value("share", 0.0) == 0.5
    assert flags.get_float_value("limit", 0.0) == 3.0
    assert flags.get_integer_value("limit", 0) == 3
    assert flags.get_string_value("colour", "") == "blue"
    assert flags.get_object_value("sizes", []) == [1, 2]
    missing, wrong = flags.get_boolean_details("none", True), flags.get_boolean_details("limit", True)
    assert (missing.value, missing.error_code) == (True, ErrorCode.FLAG_NOT_FOUND)
    assert (wrong.value, wrong.error_code) == (True, ErrorCode.TYPE_MISMATCH)
    kv.set("flags/ui", False)
    until(lambda: not flags.get_boolean_value("ui", True), "the change arrives")
    until(lambda: "ui" in changed, "and so is its name")
    assert flags.get_boolean_details("ui", True).reason == Reason.STATIC
    monkeypatch.setattr(kvgossip.openfeature, "STALE_S", -1)
    assert flags.get_boolean_details("ui", True).reason == Reason.STALE
    api.shutdown()


def test_the_provider_becomes_ready_once_a_node_starts(monkeypatch):
    """An application may be started before its nodes."""
    with serving(memory_node()) as server:
        port = server.port
    kv = Client(f"http://127.0.0.1:{port}")
    monkeypatch.setattr(kvgossip.openfeature, "TIMEOUT_S", 0.1)
    with pytest.raises(UnreachableError):
        api.set_provider_and_wait(Flags(kv))
    flags = api.get_client()
    assert flags.get_boolean_details("ui", False).error_code == ErrorCode.PROVIDER_NOT_READY
    with serving(memory_node(), port=port):
        kv.set("flags/ui", True)
        until(lambda: flags.get_boolean_value("ui", False), "the flag arrives")
        until(lambda: flags.get_provider_status() == ProviderStatus.READY, "the provider says so")
    api.shutdown()


def test_an_async_client_is_refused_with_the_remedy():
    with pytest.raises(TypeError, match=r"not an AsyncClient; pass Client"):
        Flags(AsyncClient())


@pytest.fixture
def provider(server):
    kv = Client(f"http://127.0.0.1:{server.port}")
    kv.delete_prefix("flags/")
    values = {"version": "1.10", "quoted": '"blue"', "form": b"green", "number": 3, "huge": 10**400}
    for name, value in {**values, "limits": {"uploads": [5]}, "typed": "true"}.items():
        kv.set(f"flags/{name}", value)
    provider = Flags(kv)
    api.set_provider_and_wait(provider)
    yield provider
    api.shutdown()


def test_text_flags_stay_text_and_object_flags_are_copied(provider):
    flags = api.get_client()
    names = ("version", "quoted", "form", "number")
    assert [flags.get_string_value(name, "default") for name in names] == ["1.10", "blue", "green", "default"]
    assert flags.get_float_value("version", 0.0) == 1.1
    assert flags.get_float_details("huge", 0.0).error_code == ErrorCode.TYPE_MISMATCH
    flags.get_object_value("limits", {})["uploads"].clear()
    assert flags.get_object_value("limits", {}) == {"uploads": [5]}
    details = flags.get_boolean_details("typed", False)
    assert (details.value, details.variant, details.flag_metadata["key"]) == (True, "true", "flags/typed")
    assert (details.error_code, details.error_message) == (None, None)


def test_words_are_booleans_and_other_invalid_json_is_a_mismatch(provider):
    flags, words = api.get_client(), {"OFF": False, "no": False, "False": False, "on": True, "Yes": True}
    for word in (*words, "ture", "NaN"):
        provider._client.set(f"flags/{word}", word)
    until(lambda: flags.get_string_value("NaN", "") == "NaN")
    for word, value in words.items():
        until(lambda word=word: flags.get_string_value(word, "") == word)
        assert flags.get_boolean_value(word, not value) is value
    until(lambda: flags.get_boolean_details("ture", False).error_code == ErrorCode.TYPE_MISMATCH)
    assert flags.get_float_details("NaN", 0.0).error_code == ErrorCode.TYPE_MISMATCH


def test_a_foreign_cache_file_is_refused_when_the_provider_is_created(tmp_path):
    with pytest.raises(kvgossip.SettingError, match="give cache_file another path"):
        Flags(Client(), cache_file=tmp_path)


def test_shutdown_is_idempotent_and_returns_to_the_uninitialized_state(provider):
    provider.shutdown()
    provider.shutdown()
    with pytest.raises(ProviderNotReadyError):
        provider.resolve_integer_details("number", 0)
    provider.initialize(EvaluationContext())
    assert provider.resolve_integer_details("number", 0).value == 3


@pytest.mark.slow
def test_the_status_follows_the_connection(monkeypatch, tmp_path, caplog):
    def has_status(status):
        return lambda: flags.get_provider_status() == status

    with serving(memory_node()) as server:
        kv = Client(f"http://127.0.0.1:{server.port}")
        kv.set("flags/ui", True)
        api.set_provider_and_wait(Flags(kv, cache_file=tmp_path / "copy"))
    flags = api.get_client()
    until(has_status(ProviderStatus.STALE), "it is stale")
    details = flags.get_boolean_details("ui", False)
    assert (details.value, details.reason) == (True, Reason.STALE)
    api.shutdown()
    api.set_provider_and_wait(Flags(kv, cache_file=tmp_path / "copy"))
    until(has_status(ProviderStatus.STALE), "a start from the copy is stale, too")
    monkeypatch.setattr(kvgossip.openfeature, "STALE_S", 0)
    until(has_status(ProviderStatus.ERROR), "a long outage is an error")
    assert flags.get_boolean_value("ui", False) is True
    monkeypatch.setattr(cursor, "CATCH_UP_MS_MAX", 100)
    with serving(memory_node(), port=server.port):
        until(lambda: "another cluster" in caplog.text, "the empty node has responded")
        assert flags.get_boolean_value("ui", False) is True
        assert flags.get_provider_status() == ProviderStatus.ERROR
        kv.resume().set("flags/ui", False)
        until(has_status(ProviderStatus.READY), "it recovers once the flags are written again")
        assert flags.get_boolean_value("ui", True) is False
    api.shutdown()


def test_a_prefix_without_a_separator_is_refused_at_once(server):
    with Client(f"http://127.0.0.1:{server.port}") as kv:
        with pytest.raises(ValueError, match="partial_prefix=True"):
            Flags(kv, prefix="flags")
        kv.set("featureA", True)
        api.set_provider_and_wait(Flags(kv, prefix="feature", partial_prefix=True))
        assert api.get_client().get_boolean_value("A", False) is True
        api.shutdown()

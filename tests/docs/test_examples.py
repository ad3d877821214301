"""Runs the recipes verbatim.

Those with nginx are in ``tests/clients/test_examples.py`` and
``tests/faults/hosts/test_service_discovery.py``.
"""

import json

import pytest

from kvgossip import Client, Unavailable
from tests.api.server import memory_node, serving
from tests.docs.markdown import blocks, read, section
from tests.docs.nodes import has_curl, run_page
from tests.waiting import until

PAGE = read("docs/guides/recipes.md")


@pytest.mark.slow
@has_curl
def test_flags_are_switched_and_followed_in_a_shell(tmp_path):
    run_page(section(PAGE, "Feature flags"), tmp_path)


def test_flags_are_followed_in_python(tmp_path, monkeypatch, capsys):
    (program,) = blocks(section(PAGE, "Feature flags"), "python")
    monkeypatch.chdir(tmp_path)
    with serving(memory_node()) as server:
        server.put("/v1/kv/flags/new-ui", b"true")
        monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{server.port}")
        names = {}
        exec(program, names)
        names["flags"].close()
    assert capsys.readouterr().out == "showing the new UI\n"


@pytest.mark.slow
def test_a_pointer_that_overtakes_its_keys_is_not_followed_until_they_arrive(monkeypatch, capsys):
    publisher, reader = blocks(section(PAGE, "Publishing several keys together"), "python")
    with (
        serving(memory_node("n1", allow_faults=True)) as first,
        serving(memory_node("n2", seeds=(str(first.node.peer_bound),))) as second,
    ):
        first_url, second_url = (f"http://127.0.0.1:{server.port}" for server in (first, second))
        until(lambda: second.get("/readyz").status == 200, "the second node has joined")
        assert first.call("POST", "/v1/faults", json.dumps({"block": ["n2"]}).encode()).status == 200
        monkeypatch.setenv("KVGOSSIP_URL", first_url)
        exec(publisher, {})
        with Client(first_url) as source, Client(second_url) as target:
            target.set("app/current", source.get("app/current"))  # only the pointer crosses the partition

        monkeypatch.setenv("KVGOSSIP_URL", second_url)
        with pytest.raises(Unavailable) as raised:
            exec(reader, {})
        assert raised.value.problem == "behind"

        def has_read():
            try:
                exec(reader, {})
            except Unavailable:
                return False
            return True

        first.call("DELETE", "/v1/faults")
        until(has_read, "the keys arrive")
    assert capsys.readouterr().out == "db2.example 5432\n"

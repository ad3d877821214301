"""Runs the recipes verbatim.

Those with nginx are in ``tests/clients/test_examples.py`` and
``tests/faults/hosts/test_service_discovery.py``.
"""

import pytest

from tests.api.server import memory_node, serving
from tests.docs.markdown import blocks, read, section
from tests.docs.nodes import has_curl, run_page

PAGE = read("docs/guides/recipes.md")


@pytest.mark.long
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

"""Two new nodes that have reached each other, but never the seed at the old site."""

import socket
from contextlib import contextmanager

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import CommandError
from tests.api.server import memory_node, serving
from tests.faults.calls import until


@contextmanager
def new_site():
    with socket.socket() as silent, serving(memory_node("n1")) as n1:
        silent.bind(("127.0.0.1", 0))
        seeds = (str(n1.node.peer_bound), f"127.0.0.1:{silent.getsockname()[1]}")
        with serving(memory_node("n2", seeds=seeds)) as n2:
            node = n2.node
            until(lambda: node.is_ready and node.has_joined and not node.why_incomplete, "the node serves")
            yield n2


@pytest.fixture(scope="module")
def site():
    with new_site() as server:
        yield server


def run(server, *words):
    return main([*map(str, words), "--url", f"http://127.0.0.1:{server.port}"])


@pytest.mark.parametrize("command", ["backup", "export --to"])
def test_saving_succeeds_and_names_the_seed(site, command, tmp_path, capsys):
    assert run(site, *command.split(), tmp_path / "saved") == 0
    assert f"never reached seed {site.node.settings.seeds[1]} " in capsys.readouterr().err


def test_mirroring_names_the_seed_once(site, tmp_path, capsys, monkeypatch):
    def deliver_and_stop(consumer, *_):
        for name in ("present", "mark"):
            consumer.handle_event({"event": name})
        raise CommandError("stopped")

    monkeypatch.setattr("kvgossip.cli.watch.event_stream.run_consumer", deliver_and_stop)
    run(site, "watch", "--files", tmp_path)
    assert capsys.readouterr().err.count(f"never reached seed {site.node.settings.seeds[1]} ") == 1

"""Without a secret, a port that a node has opened by itself takes nobody from the internet."""

import asyncio
import json
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import is_on_internet
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.startup import warn_without_secret
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport import link_opener as openings_module
from kvgossip.runtime.transport import remote_lookup as question_module
from kvgossip.runtime.transport.websocket import _Resolver
from tests.runtime.peers import Peer, run_with_two, until


@pytest.mark.parametrize(
    ("host", "is_global"),
    [
        ("127.0.0.1", False),
        ("10.0.0.1", False),
        ("172.16.0.1", False),
        ("192.168.1.1", False),
        ("169.254.1.1", False),
        ("100.64.0.1", False),  # a provider's own network, and that of some VPNs
        ("::ffff:192.168.1.1", False),
        ("fe80::1%eth0", False),
        ("fd78::1", False),
        ("192.88.99.1", True),
        ("::ffff:192.88.99.1", True),
        ("2000::1", True),
    ],
)
def test_addresses_of_the_internet_are_told_from_private_ones(host: str, is_global: bool) -> None:
    assert is_on_internet(host) == is_global


def test_only_a_port_that_was_opened_by_itself_and_without_a_secret_is_limited() -> None:
    assert Settings(seeds=("n2",)).shuns_internet
    assert not Settings(seeds=("n2",), secret_file=Path("secret")).shuns_internet
    assert not Settings(seeds=("n2",), peer_listen="0.0.0.0:7701").shuns_internet


@pytest.mark.parametrize(
    ("settings", "bound", "said"),
    [
        (Settings(), "127.0.0.1:7701", "any program on this host can join the cluster"),
        (
            Settings(seeds=("n2",)),
            "[::]:7701",
            "any host on a private network that can reach port 7701 can join the cluster (internet addresses"
            " are rejected)",
        ),
        (
            Settings(seeds=("n2",), peer_listen="0.0.0.0:7701"),
            "0.0.0.0:7701",
            "anyone who can reach 0.0.0.0:7701 can join the cluster",
        ),
    ],
    ids=["loopback", "opened-by-itself", "opened-by-a-flag"],
)
def test_the_log_says_who_can_join_without_a_secret(settings: Settings, bound: str, said: str) -> None:
    lines = StringIO()
    log = Log(node="n1", cluster="test", stream=lines)
    warn_without_secret(settings, Endpoint.parse(bound), log)
    log.close()
    event = json.loads(lines.getvalue())
    assert event["event"] == "secret-is-default"
    assert event["reason"].startswith(f"{said}: ")
    assert "invite" not in event["reason"], "it refuses a cluster that has members and no secret"


@pytest.mark.parametrize("is_dialler", [True, False])
def test_without_a_secret_nobody_from_the_internet_gets_a_link_and_both_sides_say_why(
    monkeypatch: pytest.MonkeyPatch, is_dialler: bool
) -> None:
    asked = []
    monkeypatch.setattr(openings_module, "is_on_internet", lambda host: asked.append(host) is None)

    async def main(one: Peer, two: Peer) -> None:
        (one if is_dialler else two).transport._openings._shuns_internet = True
        one.send(two, b"secret")
        await until(lambda: "peer-refused" in one.event_names() and "peer-refused" in two.event_names())
        for node in (one, two):
            assert "cluster has no secret: give all nodes one --secret-file" in str(
                node.events[0].fields["reason"]
            )
        assert not two.received

    run_with_two(main)
    assert asked
    assert set(asked) == {"127.0.0.1"}


def test_strangers_on_the_internet_get_no_name_looked_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(question_module, "is_on_internet", lambda host: True)

    async def main(one: Peer, two: Peer) -> None:
        at = Endpoint.parse(two.address)
        assert await one.transport.name_question.ask(at, "localhost") == ["127.0.0.1"]
        two.transport.name_question._shuns_internet = True
        assert await one.transport.name_question.ask(at, "localhost") is None

    run_with_two(main)


def test_of_the_addresses_of_a_name_those_in_this_network_are_dialled() -> None:
    """A machine may have an address of each kind, and a link by the other one would be refused."""

    class FixedNames(Names):
        async def find(self, host: str) -> tuple[str, ...]:
            return ("2000::1", "10.0.0.1") if host == "both" else ("2000::1",)

    def dialled(host: str, *, shuns_internet: bool) -> list[str]:
        found = asyncio.run(_Resolver(FixedNames(), shuns_internet=shuns_internet).resolve(host))
        return [address["host"] for address in found]

    assert dialled("both", shuns_internet=True) == ["10.0.0.1"]
    assert dialled("both", shuns_internet=False) == ["2000::1", "10.0.0.1"]
    assert dialled("internet", shuns_internet=True) == ["2000::1"], "the handshake says why that is refused"

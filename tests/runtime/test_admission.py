"""A node that cannot authenticate its peers has none on other hosts, and none at all if it has accounts."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport.handshake import REASON_CHARS_MAX
from kvgossip.runtime.transport.rejection_messages import ACCOUNTS_WITHOUT_SECRET, REMOTE_PEER_WITHOUT_SECRET
from tests.other_host import from_another_host
from tests.resp.port import Port, redis_port
from tests.security.accounts import token, write_accounts
from tests.waiting import until

FILE = Path("file")
OPT_OUT = "--open-peers (KVGOSSIP_OPEN_PEERS=true)"
REMOTE_SEED = {"seeds": ("n2",)}
ADMIN = [token("a" * 40), "write", "operate"]


def check_remedies(text: str) -> None:
    assert text.index("kvgossip init") < text.index("docs/operations/security.md") < text.index(OPT_OUT)


def member_count(port: Port) -> int:
    return len(port.http.in_loop(lambda: port.node.replica.members(port.node.now())))


def check_refused(acceptor: Port, dialer: Port, reason: str) -> None:
    until(lambda: all(reason in port.log.getvalue() for port in (acceptor, dialer)), "both log the reason")
    assert member_count(acceptor) == member_count(dialer) == 1


@pytest.mark.parametrize(
    "settings",
    [
        REMOTE_SEED,
        {"peer_listen": ":7701"},
        {"peer_listen": "eth0:7701", "open_clients": True},
        {**REMOTE_SEED, "accounts": FILE, "tls_cert": FILE},
        {**REMOTE_SEED, "tls_cert": FILE, "tls_ca": FILE, "tls": "allow"},
        {"seeds": ("127.0.0.1:7703",), "accounts": FILE},
    ],
)
def test_a_node_that_would_refuse_all_its_peers_does_not_start(settings: dict[str, Any]) -> None:
    with pytest.raises(SettingsError) as caught:
        Node(Settings(**settings))
    check_remedies(str(caught.value))
    Settings(**settings, open_peers=True).check_peer_port()
    Settings(**settings, secret_file=FILE).check_peer_port()


@pytest.mark.parametrize(
    ("settings", "place"),
    [
        ({"listen": ":7700"}, "127.0.0.1:7701"),
        ({"listen": ":7700", "accounts": FILE}, "127.0.0.1:7701"),
        ({"seeds": ("127.0.0.1:7703",)}, "127.0.0.1:7701"),
        ({"secret_file": FILE}, "127.0.0.1:7701"),
        ({"open_peers": True}, "127.0.0.1:7701"),
        ({"listen": ":7700", "secret_file": FILE}, "[::]:7701"),
        ({"listen": ":7700", "open_peers": True}, "[::]:7701"),
        ({**REMOTE_SEED, "tls_cert": FILE, "tls_ca": FILE}, "[::]:7701"),
    ],
)
def test_the_default_peer_port_opens_only_for_a_node_that_may_use_it(
    settings: dict[str, Any], place: str
) -> None:
    Settings(**settings).check_peer_port()
    assert Settings(**settings).peer_place == place


@pytest.mark.parametrize("reason", [REMOTE_PEER_WITHOUT_SECRET, ACCOUNTS_WITHOUT_SECRET])
def test_a_handshake_carries_the_whole_reason(reason: str) -> None:
    assert len(reason) <= REASON_CHARS_MAX
    check_remedies(reason)


@pytest.mark.slow
@pytest.mark.parametrize("is_dialer_closed", [True, False])
@pytest.mark.parametrize("has_accounts", [True, False])
def test_a_peer_is_refused_whichever_node_dials(
    tmp_path: Path, is_dialer_closed: bool, has_accounts: bool
) -> None:
    closed = {"accounts": write_accounts(tmp_path / "accounts", admin=ADMIN)} if has_accounts else {}
    settings = [closed, {"open_peers": True}][:: -1 if is_dialer_closed else 1]
    with (
        nullcontext() if has_accounts else from_another_host(),
        redis_port("n1", **settings[0]) as acceptor,
        redis_port("n2", **settings[1]) as dialer,
    ):
        dialer.http.in_loop(lambda: dialer.node.join(acceptor.node.peer_bound.address))
        check_refused(
            acceptor, dialer, ACCOUNTS_WITHOUT_SECRET if has_accounts else REMOTE_PEER_WITHOUT_SECRET
        )


@pytest.mark.slow
@pytest.mark.parametrize("has_secret", [True, False])
def test_a_secret_or_the_flag_admits_other_hosts_despite_accounts(tmp_path: Path, has_secret: bool) -> None:
    (secret := tmp_path / "secret").write_text("s" * 32)
    settings: dict[str, Any] = {"secret_file": secret} if has_secret else {"open_peers": True}
    settings["accounts"] = write_accounts(tmp_path / "accounts", admin=ADMIN)
    with (
        from_another_host(),
        redis_port("n1", **settings) as first,
        redis_port("n2", seeds=(str(first.node.peer_bound),), **settings) as second,
    ):
        until(lambda: member_count(first) == member_count(second) == 2, "they have met")


@pytest.mark.slow
def test_replicated_accounts_refuse_peers_after_a_restart_without_the_secret(tmp_path: Path) -> None:
    (secret := tmp_path / "secret").write_text("s" * 32)
    file = write_accounts(tmp_path / "accounts", admin=[*ADMIN, "replicate"])
    with redis_port("n1", data_dir=tmp_path / "data", secret_file=secret, accounts=file) as port:
        until(lambda: port.node.accounts.ledger, "it has opted in")
    with (
        redis_port("n1", data_dir=tmp_path / "data") as port,
        redis_port("n2", seeds=(str(port.node.peer_bound),)) as stranger,
    ):
        check_refused(port, stranger, ACCOUNTS_WITHOUT_SECRET)


def test_join_to_another_host_fails_and_changes_nothing() -> None:
    with redis_port() as port:
        response = port.http.call("POST", "/v1/cluster/join/n2.invalid")
        assert (response.status, response.problem) == (403, "peer-not-allowed")
        check_remedies(str(response.json()["detail"]))
        assert port.http.in_loop(port.node.seeds) == []

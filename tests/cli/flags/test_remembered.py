"""A data directory remembers the flags that place its node, and a copy of it leaves the addresses behind."""

import shutil
import signal
import tomllib
from ipaddress import ip_address
from pathlib import Path

import pytest

from kvgossip.cli.flags import remembered
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.runtime.addresses import address_discovery
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.in_process import run_in_process
from tests.cli.node_processes import EPHEMERAL_PORTS
from tests.cli.processes import command, read_until, signal_and_wait
from tests.suites import cases

PLACE = {"zone": "oslo", "node": "n1", "advertise_peer": "n1.example:7701"}


@pytest.fixture
def data(tmp_path: Path) -> Path:
    assert run_in_process("init", "--data-dir", tmp_path / "data").returncode == 0
    remembered.write_flags(tmp_path / "data", {(key,): value for key, value in PLACE.items()})
    return tmp_path / "data"


def config_of(data: Path, *flags: str) -> dict[str, object]:
    result = run_in_process("serve", "--data-dir", data, "--print-config", *flags)
    assert result.stderr == ""
    return tomllib.loads(result.stdout)


def kept(data: Path) -> set[str]:
    config = config_of(data)
    return {key for key, value in PLACE.items() if config.get(key) == value}


def run_node(data: Path, *flags: str, **env: str) -> str:
    """Start and stop a node, and return its stderr."""
    with command("serve", "--data-dir", data, *flags, env=env) as process:
        read_until(process, "is ready")
        assert signal_and_wait(process, signal.SIGTERM) == 0
        assert process.stderr is not None
        return process.stderr.read()


def test_a_directory_that_is_moved_or_put_back_keeps_its_place_but_a_copy_only_its_zone(data: Path) -> None:
    copy = shutil.copytree(data, data.with_name("copy"))
    assert kept(copy) == {"zone"}
    assert kept(data.rename(data.with_name("moved"))) == set(PLACE)
    assert kept(copy.rename(data)) == set(PLACE)


def test_another_host_gets_only_the_zone(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remembered, "gethostname", lambda: "a-new-container")
    assert kept(data) == {"zone"}


@cases(
    ("peer_listen", "expected"),
    [
        ("10.50.0.1:7701", {*PLACE, "peer_listen"}),
        ("10.50.0.2:7701", {"zone"}),
        ("10.50.0.0/24:7701", {"zone", "peer_listen"}),
        ("10.60.0.0/24:7701", {"zone"}),
        ("127.0.0.1:7701", {"zone", "peer_listen"}),
        (":7801", {"zone", "peer_listen"}),
    ],
    quick=2,
)
def test_under_a_new_host_name_a_node_keeps_what_still_applies(
    data: Path, monkeypatch: pytest.MonkeyPatch, peer_listen: str, expected: set[str]
) -> None:
    remembered.write_flags(data, remembered.read_flags(data) | {("peer_listen",): peer_listen})
    monkeypatch.setattr(remembered, "gethostname", lambda: "renamed")
    monkeypatch.setattr(address_discovery, "interface_addresses", lambda: [("back", ip_address("10.50.0.1"))])
    assert {key for (key,) in remembered.read_flags(data)} == expected
    assert kept(shutil.copytree(data, data.with_name("copy"))) == {"zone"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listen", "advertise"),
    [("listen", "advertise_api"), ("peer_listen", "advertise_peer"), ("redis_listen", "advertise_redis")],
)
def test_an_advertised_address_stays_only_with_its_listening_address(
    data: Path, listen: str, advertise: str
) -> None:
    flag, variable = f"--{listen.replace('_', '-')}", f"KVGOSSIP_{listen.upper()}"
    address = ("n1.example:7801",) if advertise == "advertise_redis" else "n1.example:7801"

    def is_kept(*flags: str, **env: str) -> bool:
        result = run_in_process("serve", "--data-dir", data, "--print-config", *flags, env=env)
        return advertise in tomllib.loads(result.stdout)

    remembered.write_flags(data, {(advertise,): address})
    assert not is_kept(flag, ":7802")
    assert is_kept(**{variable: ":7801"}), "a variable is there at every start, as in a container"
    remembered.write_flags(data, {(advertise,): address, (listen,): ":7801"})
    assert is_kept()
    assert is_kept(flag, ":7801")
    assert not is_kept(flag, ":7802")
    assert not is_kept(**{variable: ":7802"})


@pytest.mark.slow
def test_a_start_names_the_flags_that_it_drops_and_why(data: Path) -> None:
    api, peer = free_addresses(2)
    flags = ("--listen", api, "--peer-listen", peer)
    assert "dropping --advertise-peer n1.example:7701" in (notes := run_node(data, *flags))
    assert "--peer-listen has changed" in notes
    assert "dropping" not in run_node(data)
    file = data / "flags.toml"
    file.write_text(file.read_text().replace('host = "', 'host = "former-'))
    assert "dropping --node n1 from" in (notes := run_node(data))
    assert "from former-" in notes
    assert config_of(data)["peer_listen"] == peer


def test_a_flag_overrides_and_a_deleted_line_clears(data: Path) -> None:
    assert config_of(data, "--zone", "bergen")["zone"] == "bergen"
    empty = run_in_process("serve", "--data-dir", data, "--zone=", "--print-config")
    assert (empty.returncode, "flags.toml" in empty.stderr) == (ExitCode.USAGE, True)
    file = data / "flags.toml"
    file.write_text(file.read_text().replace('zone = "oslo"\n', ""))
    assert kept(data) == {"node", "advertise_peer"}


def test_init_overrides_the_profile_of_a_trial(tmp_path: Path) -> None:
    remembered.write_flags(tmp_path, {("profile",): "lan", ("zone",): "oslo"})
    assert run_in_process("init", "--data-dir", tmp_path, "--profile", "wan").returncode == 0
    config = config_of(tmp_path)
    assert (config["profile"], config["zone"]) == ("wan", "oslo")


@pytest.mark.slow
def test_a_plain_start_repeats_the_flags_but_no_variable_and_no_opt_out(data: Path) -> None:
    api, peer = free_addresses(2)
    flags = ("--listen", api, "--peer-listen", peer, "--tag", "a=1", "--tag", "b=2", "--profile", "wan")
    run_node(data, *flags, "--open-metrics", KVGOSSIP_ADVERTISE_PEER=peer)
    config = config_of(data)
    assert (config["listen"], config["peer_listen"], config["tag"]) == (api, peer, ["a=1", "b=2"])
    assert (config["zone"], config["profile"], config["open_metrics"]) == ("oslo", "wan", False)
    assert "advertise_peer" not in config, "the variable has replaced the flag, and is now gone"
    assert "--zone oslo" in run_node(data)
    assert config_of(data) == config
    assert "could not be saved" in run_node(data, "--tag", "a=***@")
    assert config_of(data) == config, "the next start would refuse that tag in a file"


@pytest.mark.slow
def test_an_invitation_overrides_the_profile_of_a_trial(data: Path, tmp_path: Path) -> None:
    api, peer, *own = free_addresses(4)
    (trial := tmp_path / "trial").mkdir()
    remembered.write_flags(trial, {("profile",): "wan"})
    with command(
        "serve", "--data-dir", data, "--listen", api, "--peer-listen", peer, f"--advertise-peer={peer}"
    ) as first:
        read_until(first, "is ready")
        invitation = run_in_process("invite", "--data-dir", data).stdout.split()[-1]
        run_node(trial, "--listen", own[0], "--peer-listen", own[1], "--invitation", invitation)
    assert config_of(trial)["profile"] == "lan"


@pytest.mark.slow
def test_without_its_secret_a_directory_remembers_no_address(tmp_path: Path) -> None:
    run_node(tmp_path, *EPHEMERAL_PORTS, "--zone", "oslo")
    assert remembered.read_flags(tmp_path) == {("zone",): "oslo"}

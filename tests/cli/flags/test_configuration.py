"""Settings: flags over environment over file over defaults; no unknown name goes unnoticed."""

import tomllib
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path

import pytest

from kvgossip.cli.flags.command_settings import commands_of, tuning_settings
from kvgossip.cli.flags.configuration import _is_service_link
from kvgossip.cli.flags.setting import Setting
from kvgossip.cli.main import build_parser, main
from kvgossip.config import Tuning
from kvgossip.runtime.settings import Settings
from kvgossip.terminal import PREFIX
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, printed, settings_error
from tests.suites import cases

Write = Callable[[str], str]

TABLES: dict[str, tuple[Setting, ...]] = {
    " ".join(path): command.get_default("settings") for path, command in commands_of(build_parser())
}


@pytest.fixture
def write(tmp_path: Path) -> Write:
    def write(text: str) -> str:
        path = tmp_path / "settings.toml"
        path.write_text(text)
        return str(path)

    return write


def test_flags_win_over_the_environment_over_the_file_over_the_default(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write('url = "http://file"\n')
    assert printed(capfd, "get")["url"] == '"http://127.0.0.1:7700"  # default'
    assert printed(capfd, "get", "--config", file)["url"] == f'"http://file"  # file {file}'
    monkeypatch.setenv("KVGOSSIP_URL", "http://variable")
    assert printed(capfd, "get", "--config", file)["url"] == '"http://variable"  # environment KVGOSSIP_URL'
    from_flags = printed(capfd, "get", "--config", file, "--url", "http://flag")
    assert from_flags["url"] == '"http://flag"  # flag --url'


def test_the_file_can_be_named_by_the_environment_and_only_a_named_one_is_read(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = write("mv = true\n")
    Path(file).rename(tmp_path / "kvgossip.toml")
    monkeypatch.chdir(tmp_path)
    assert printed(capfd, "get")["mv"] == "false  # default"
    monkeypatch.setenv("KVGOSSIP_CONFIG", "kvgossip.toml")
    assert printed(capfd, "get")["mv"] == "true  # file kvgossip.toml"


def test_required_flag_may_come_from_the_environment(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["repair"]) == ExitCode.USAGE
    assert "KVGOSSIP_DATA_DIR" in capfd.readouterr().err
    monkeypatch.setenv("KVGOSSIP_DATA_DIR", "/nowhere")
    assert main(["repair"]) == ExitCode.FAILURE


def test_an_empty_variable_counts_as_not_set(capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVGOSSIP_URL", "")
    assert printed(capfd, "get")["url"].endswith("# default")


def test_every_setting_of_serve_can_come_from_each_source(capfd: Captured, write: Write) -> None:
    names = {field.name for field in fields(Settings)} - {"tuning"}
    names |= {"profile", "in_memory", "invitation", "invitation_file"}
    assert {setting.key for setting in TABLES["serve"]} == names
    config = printed(capfd, "serve")
    assert {field.name for field in fields(Tuning)} <= config.keys()


@pytest.mark.slow
def test_tunable_with_a_flag_can_also_be_set_by_variable_and_file(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write("[tuning]\nphi_threshold = 12.5\nforget_after_ms = 60000\nrumor_k = 5\n")
    config = printed(capfd, "serve", "--config", file, "--forget-after", "36h", "--fanout", "5")
    assert config["phi_threshold"] == f"12.5  # file {file}"
    assert config["rumor_k"] == f"5  # file {file}"
    assert config["forget_after_ms"] == "129600000  # flag --forget-after"
    assert config["fanout"] == "5  # flag --fanout"
    monkeypatch.setenv("KVGOSSIP_TUNING_PHI_THRESHOLD", "9")
    assert printed(capfd, "serve")["phi_threshold"] == "9.0  # environment KVGOSSIP_TUNING_PHI_THRESHOLD"


@pytest.mark.parametrize(
    ("text", "milliseconds"), [("90", 90_000), ("1.5s", 1_500), ("15m", 900_000), ("7d", 604_800_000)]
)
def test_a_duration_has_a_unit_or_is_in_seconds(capfd: Captured, text: str, milliseconds: int) -> None:
    config = printed(capfd, "serve", "--forget-after", text)
    assert config["forget_after_ms"] == f"{milliseconds}  # flag --forget-after"


def test_profile_changes_tuning_defaults_but_not_explicit_settings(capfd: Captured, write: Write) -> None:
    lan, wan = printed(capfd, "serve"), printed(capfd, "serve", "--profile", "wan")
    assert lan["probe_interval_ms"] == "1000  # default"
    assert wan["probe_interval_ms"] == "5000  # default"
    assert wan["fanout"] == lan["fanout"]
    file = write('profile = "wan"\n[tuning]\nprobe_interval_ms = 2000\n')
    from_file = printed(capfd, "serve", "--config", file)
    assert from_file["probe_interval_ms"] == f"2000  # file {file}"
    assert from_file["probe_timeout_ms"] == "3000  # default"


def test_tags_may_be_repeated_or_comma_separated(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    from_flags = printed(capfd, "serve", "--tag", "rack=a", "--tag", "disk=ssd,row=7")
    assert from_flags["tag"] == '["rack=a", "disk=ssd", "row=7"]  # flag --tag'
    monkeypatch.setenv("KVGOSSIP_TAG", "rack=b,disk=hdd")
    assert printed(capfd, "serve")["tag"].startswith('["rack=b", "disk=hdd"]')
    monkeypatch.delenv("KVGOSSIP_TAG")
    file = write('tag = ["rack=c"]\n')
    assert printed(capfd, "serve", "--config", file)["tag"].startswith('["rack=c"]')


def test_allow_origin_can_be_set_by_flag_variable_and_file(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    from_flags = printed(
        capfd, "serve", "--allow-origin", "https://a", "--allow-origin", "https://b,http://c:1"
    )
    assert from_flags["allow_origin"] == '["https://a", "https://b", "http://c:1"]  # flag --allow-origin'
    file = write('allow_origin = ["https://d"]\n')
    assert printed(capfd, "serve", "--config", file)["allow_origin"] == f'["https://d"]  # file {file}'
    monkeypatch.setenv("KVGOSSIP_ALLOW_ORIGIN", "*")
    assert main(["serve"]) == ExitCode.USAGE
    assert "allow-origin: '*'" in capfd.readouterr().err


def test_print_config_round_trips(capfd: Captured, write: Write) -> None:
    file = write('seeds = ["a:1", "b:2"]\ndata_dir = "d ü"\nallow_faults = true\n[tuning]\nfanout = 3\n')
    config = printed(capfd, "serve", "--config", file)
    main(["serve", "--config", file, "--print-config"])
    again = printed(capfd, "serve", "--config", write(capfd.readouterr().out))
    assert [value.partition("  # ")[0] for value in again.values()] == [
        value.partition("  # ")[0] for value in config.values()
    ]
    assert config["seeds"].startswith('["a:1", "b:2"]')


@pytest.mark.slow
def test_sim_settings_do_not_collide_with_serve_settings(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write('seeds = ["a:1"]\n[sim.spread]\nseeds = 3\n')
    assert printed(capfd, "sim", "spread", "--config", file)["seeds"].startswith("3 ")
    monkeypatch.setenv("KVGOSSIP_SIM_SPREAD_SEEDS", "4")
    assert printed(capfd, "sim", "spread")["seeds"] == "4  # environment KVGOSSIP_SIM_SPREAD_SEEDS"
    assert printed(capfd, "serve", "--config", file)["seeds"].startswith('["a:1"]')


@pytest.mark.slow
def test_print_config_needs_no_other_arguments(capfd: Captured) -> None:
    for path in TABLES:
        assert main([*path.split(), "--print-config"]) == ExitCode.OK


def test_unknown_variable_is_rejected_with_a_suggestion(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISEN", "x")
    assert "KVGOSSIP_LISTEN?" in settings_error(capfd, "get")


@cases(
    ("text", "message"),
    [
        ("lisen = 'x'", "mean listen?"),
        ("peer-listen = 'x'", "peer_listen?"),
        ("rumor_k = 3", "tuning.rumor_k?"),
        ("[tuning]\nfanuot = 3", "tuning.fanout?"),
        ("zzz = 3", "docs/reference/settings.md"),
        ("tuning = 3", "tuning is not a setting"),
        ("allow_faults = 'true'", 'allow_faults: "true"'),
        ("seeds = [1]", "seeds: [1]"),
        ("node = ['a']", 'node: ["a"]'),
        ("node = true", "node: true"),
        ("[tuning]\nfanout = 'x'", "tuning.fanout: 'x'"),
        ("= 1", "TOML"),
        ("a = '\udcff'", "UTF-8 at line 1"),
    ],
    quick=3,
)
def test_invalid_file_gives_a_one_line_error(
    capfd: Captured, tmp_path: Path, text: str, message: str
) -> None:
    file = tmp_path / "settings.toml"
    file.write_bytes(text.encode("utf-8", "surrogateescape"))
    err = settings_error(capfd, "serve", "--config", str(file))
    assert message in err
    assert err.count("\n") == 1 or "TOML" in err


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('node = "süd"'.encode("latin-1"), "UTF-8"),
        ("cluster = 'a'\nnode = “a”".encode(), "LEFT DOUBLE QUOTATION MARK"),
    ],
)
def test_wrong_encoding_or_curly_quotes_are_explained(
    capfd: Captured, tmp_path: Path, content: bytes, message: str
) -> None:
    file = tmp_path / "settings.toml"
    file.write_bytes(content)
    assert message in settings_error(capfd, "serve", "--config", str(file))


def test_variables_are_stripped_of_bom_and_carriage_returns(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write("node = 'n1'\n")
    for name, value in {
        "\ufeffKVGOSSIP_CONFIG": file,
        "KVGOSSIP_LISTEN": "0.0.0.0:7700",
        "KVGOSSIP_SEEDS": "a:1,b:2",
        "KVGOSSIP_ALLOW_FAULTS": "true",
        "KVGOSSIP_PROFILE": "wan",
        "KVGOSSIP_ZONE": "",
    }.items():
        monkeypatch.setenv(name, value + "\r")
    config = {name: text.partition("  # ")[0] for name, text in printed(capfd, "serve").items()}
    assert config["listen"] == '"0.0.0.0:7700"'
    assert config["seeds"] == '["a:1", "b:2"]'
    assert (config["allow_faults"], config["profile"], config["node"]) == ("true", '"wan"', '"n1"')
    assert config["zone"] == '""'


@pytest.mark.slow
def test_a_tilde_is_the_home_directory_wherever_a_path_comes_from(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "settings.toml").write_text('trace = "~/t"\n')
    monkeypatch.setenv("KVGOSSIP_SECRET_FILE", "~/s")
    config = printed(capfd, "serve", "--data-dir=~/d", "--config=~/settings.toml")
    for name, path in {"data_dir": "d", "secret_file": "s", "trace": "t"}.items():
        assert config[name].startswith(f'"{tmp_path}/{path}"'), name
    (tmp_path / "~" / "d").mkdir(parents=True)  # earlier releases made it, and it may have data
    assert printed(capfd, "serve", "--data-dir=~/d")["data_dir"].startswith('"~/d"')


def test_quoted_path_is_rejected(capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    """Docker does not strip quotes from the values in an env file."""
    monkeypatch.setenv("KVGOSSIP_DATA_DIR", '"/data"')
    assert 'KVGOSSIP_DATA_DIR: the path "/data"' in settings_error(capfd, "serve")


@pytest.mark.parametrize("path", TABLES)
def test_every_flag_has_a_variable_and_key_of_the_same_name(path: str) -> None:
    """``--forget-after`` is ``KVGOSSIP_FORGET_AFTER``. Names of ``sim`` have the command before them."""
    argv = path.split() if path.startswith(("sim", "demo", "mirror")) else []
    settings = (*TABLES[path], *(tuning_settings() if path == "serve" else ()))
    for flag, setting in ((setting.flag, setting) for setting in settings):
        if flag is not None:
            assert flag.startswith("--"), f"{path} {flag} has no long form"
            name = "_".join((*argv, flag[2:].replace("-", "_")))
            assert f"{PREFIX}{name.upper()}" in [spelling.variable for spelling in setting.spellings()]
            assert name in ["_".join(spelling.path) for spelling in setting.spellings()]


@pytest.mark.slow
def test_a_variable_named_after_a_flag_is_read_as_the_flag(
    capfd: Captured, write: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write('forget_after = "2d"\nphi_threshold = 0.5\n[sim.spread]\nout = "x"\n')
    config = printed(capfd, "serve", "--config", file)
    assert config["forget_after_ms"] == f"172800000  # file {file}"
    assert config["phi_threshold"] == f"0.5  # file {file}"
    assert printed(capfd, "sim", "spread", "--config", file)["out"] == f'"x"  # file {file}'
    monkeypatch.setenv("KVGOSSIP_FORGET_AFTER", "36h")
    monkeypatch.setenv("KVGOSSIP_SIM_SPREAD_OUT", "y")
    config = printed(capfd, "serve", "--config", file)
    assert config["forget_after_ms"] == "129600000  # environment KVGOSSIP_FORGET_AFTER"
    assert printed(capfd, "sim", "spread")["out"] == '"y"  # environment KVGOSSIP_SIM_SPREAD_OUT'


@pytest.mark.parametrize(("name", "is_setting"), [("KVGOSSIP_EXEC", True), ("KVGOSSIP_COMMAND", False)])
def test_a_variable_is_named_after_its_flag_and_not_after_its_dest(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, name: str, is_setting: bool
) -> None:
    monkeypatch.setenv(name, "reload")
    if is_setting:
        assert printed(capfd, "watch")["exec"] == f'"reload"  # environment {name}'
    else:
        assert f"{name} is not a setting" in settings_error(capfd, "watch", "--print-config")


def test_the_tuning_profile_selects_no_spring_profile(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_PROFILE", "wan")
    assert printed(capfd, "serve")["profile"] == '"wan"  # environment KVGOSSIP_PROFILE'
    assert not any("wan" in value for value in printed(capfd, "import").values())


def test_a_missing_file_or_an_unknown_choice_is_rejected(capfd: Captured, write: Write) -> None:
    assert "table, json, plain" in settings_error(capfd, "get", "--config", write("output = 'xml'"))
    assert "/nowhere" in settings_error(capfd, "get", "--config", "/nowhere")


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("KVGOSSIP_MV", "yes", "'yes'"),
        ("KVGOSSIP_OUTPUT", "xml", "'xml'"),
    ],
)
def test_invalid_variable_is_rejected(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, name: str, value: str, message: str
) -> None:
    monkeypatch.setenv(name, value)
    assert f"{name}: {message}" in settings_error(capfd, "get")


def test_invalid_tuning_makes_serve_exit_with_2(capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVGOSSIP_TUNING_FANOUT", "0")
    assert main(["serve"]) == ExitCode.USAGE
    assert "tuning fanout: 0" in capfd.readouterr().err


@cases(
    "name",
    [
        "KVGOSSIP_SERVICE_HOST",
        "KVGOSSIP_API_SERVICE_PORT",
        "KVGOSSIP_SERVICE_PORT_HTTP",
        "KVGOSSIP_PORT",
        "KVGOSSIP_PORT_7700_TCP",
        "KVGOSSIP_PORT_7700_TCP_ADDR",
        "KVGOSSIP_REDIS_PORT",
        "KVGOSSIP_REDIS_PORT_6379_TCP",
        "KVGOSSIP_REDIS_SERVICE_HOST",
        "KVGOSSIP_REDIS_SERVICE_PORT_REDIS",
    ],
    quick=3,
)
def test_variables_that_kubernetes_sets_are_left_alone(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setenv(name, "tcp://10.0.0.1:7700")
    assert printed(capfd, "get")


def test_variable_names_are_unambiguous_and_unlike_service_links() -> None:
    meanings: dict[str, set[object]] = {}
    for setting in (setting for table in TABLES.values() for setting in table):
        assert setting.variable.startswith(PREFIX)
        assert not _is_service_link(setting.variable)
        meanings.setdefault(setting.variable, set()).add(
            (setting.path, setting.flag, setting.parse, setting.is_switch)
        )
    assert all(len(meaning) == 1 for meaning in meanings.values()), meanings


def test_the_printed_tuning_is_valid_toml(capfd: Captured) -> None:
    main(["serve", "--print-config"])
    assert tomllib.loads(capfd.readouterr().out)["tuning"]["fanout"] == Tuning().fanout


@pytest.mark.slow
def test_several_urls_may_be_an_array_and_no_message_has_their_password(
    capfd: Captured, write: Write
) -> None:
    file = write('url = ["http://a", "http://ops:secret@b"]\n')
    assert printed(capfd, "get", "--config", file)["url"] == f'"http://a,http://***@b"  # file {file}'
    assert "secret" not in settings_error(
        capfd, "get", "--config", write('url = ["http://ops:secret@b", 1]\n')
    )


@pytest.mark.slow
def test_the_repair_bandwidth_takes_a_unit_as_a_flag_a_variable_and_a_key(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    assert printed(capfd, "serve")["repair_bytes_per_s"].startswith("0 ")
    file = tmp_path / "kvgossip.toml"
    file.write_text('repair_bandwidth = "500kB/s"\n')
    assert printed(capfd, "serve", "--config", str(file))["repair_bytes_per_s"].startswith("500000 ")
    monkeypatch.setenv("KVGOSSIP_REPAIR_BANDWIDTH", "2Mbit")
    assert printed(capfd, "serve")["repair_bytes_per_s"].startswith("250000 ")
    assert printed(capfd, "serve", "--repair-bandwidth", "off")["repair_bytes_per_s"].startswith("0 ")
    assert main(["serve", "--repair-bandwidth", "1kbit"]) == 2
    assert "8kbit" in capfd.readouterr().err


@pytest.mark.parametrize("name", ["bench partition", "check", "sim spread"])
def test_printed_defaults_can_be_read_back(tmp_path: Path, capsys: Captured, name: str) -> None:
    command, file = [*name.split(), "--print-config"], tmp_path / "printed.toml"
    assert main(command) == 0
    file.write_text(capsys.readouterr().out)
    assert main([*command, "--config", str(file)]) == 0


@pytest.mark.parametrize("argv", [["restore", "backup", "--rollback", "--yes"], ["import", "app.env"]])
def test_an_empty_prefix_from_a_variable_or_a_file_does_not_select_all_keys(
    argv: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    assert main([*argv, "--print-config"]) == 0
    (tmp_path / "printed").write_text(capsys.readouterr().out)
    assert main([*argv, "--print-config", "--config", str(tmp_path / "printed")]) == 0
    (tmp_path / "empty").write_text('prefix = ""')
    assert main([*argv, "--config", str(tmp_path / "empty")]) == 2
    assert "settings file" in capsys.readouterr().err
    monkeypatch.setenv("KVGOSSIP_PREFIX", "")
    assert main(argv) == 2
    assert "KVGOSSIP_PREFIX is empty" in capsys.readouterr().err
    assert main([*argv, "--prefix", "app/", "--print-config"]) == 0

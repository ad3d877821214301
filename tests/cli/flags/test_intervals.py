"""The flag for the anti-entropy interval, and the hints for guesses at the protocol's intervals."""

import pytest

from kvgossip.cli.flags.interval_hints import guessed_interval
from kvgossip.cli.main import main
from tests.cli.commands import printed, settings_error


@pytest.mark.slow
def test_the_flag_overrides_the_variable_which_overrides_the_file(capfd, monkeypatch, tmp_path):
    def interval(*flags):
        return printed(capfd, "serve", "--config", str(file), *flags)["exchange_interval_ms"]

    file = tmp_path / "settings.toml"
    file.write_text('anti_entropy_interval = "1m"')
    assert interval() == f"60000  # file {file}"
    monkeypatch.setenv("KVGOSSIP_ANTI_ENTROPY_INTERVAL", "2s")
    assert interval() == "2000  # environment KVGOSSIP_ANTI_ENTROPY_INTERVAL"
    assert interval("--anti-entropy-interval", "500ms") == "500  # flag --anti-entropy-interval"
    assert not any("interval" in key for key in printed(capfd, "bench", "partition"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("guess", "key", "flag_hint"),
    [
        ("tuning_anti_entropy_interval_ms", "exchange_interval_ms", "--anti-entropy-interval?"),
        ("gossip_interval", "rumor_interval_ms", "KVGOSSIP_TUNING_RUMOR_INTERVAL_MS?"),
        ("gc_interval", "frontier_interval_ms", "KVGOSSIP_TUNING_FRONTIER_INTERVAL_MS?"),
    ],
)
def test_a_guess_gets_a_hint_in_every_source(capfd, monkeypatch, tmp_path, guess, key, flag_hint):
    with pytest.raises(SystemExit):
        main(["serve", "--print-config", f"--{guess.replace('_', '-')}", "1s"])
    assert flag_hint in capfd.readouterr().err
    file = tmp_path / "settings.toml"
    file.write_text(f"{guess} = 1")
    assert f"tuning.{key}?" in settings_error(capfd, "serve", "--config", str(file))
    monkeypatch.setenv(f"KVGOSSIP_{guess.upper()}", "1")
    assert f"KVGOSSIP_TUNING_{key.upper()}?" in settings_error(capfd, "serve")


@pytest.mark.parametrize(
    ("guess", "subject"),
    [
        ("--sync-interval", "anti-entropy"),
        ("antiEntropyPeriod", "anti-entropy"),
        ("tuning.tombstone_gc_interval_ms", "tombstone GC"),
        ("KVGOSSIP_PROBE_INTERVAL", None),
        ("exchange_timeout_ms", None),
        ("tuning.rumor_timout_ms", None),
        ("--fsync-interval", None),
        ("--gossip-port", None),
    ],
)
def test_only_guesses_at_these_intervals_are_recognized(guess, subject):
    interval = guessed_interval(guess)
    assert (interval and interval.subject) == subject

"""The help of ``serve`` groups its flags, and offers only the current names of the mechanisms."""

import re

from kvgossip.cli.flags.parser import subcommands_of
from kvgossip.cli.main import build_parser, main


def test_every_flag_has_a_group_and_those_of_a_first_cluster_come_first():
    text = subcommands_of(build_parser(only="serve"))["serve"].format_help()
    ungrouped, first, *_ = text.partition("\noptions:\n")[2].split("\n\n")
    assert re.findall(r"--[\w-]+", ungrouped) == ["--help"]
    assert first.startswith("a first cluster:")
    assert {"--data-dir", "--seeds", "--listen"} <= set(re.findall(r"^  (\S+)", first, re.MULTILINE))
    assert not re.search("'(log|default|rumors)'", text)


def test_completion_offers_the_current_mechanisms(capsys):
    assert main(["completion", "bash"]) == 0
    assert '"gossip anti-entropy"' in capsys.readouterr().out

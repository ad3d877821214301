"""The flags with which ``bench partition`` and ``sim partition`` tune their nodes."""

import argparse
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kvgossip.cli.flags.arguments import milliseconds, positive_count
from kvgossip.cli.terminal.exit_code import usage_error

if TYPE_CHECKING:
    from kvgossip.config import Tuning

INTERVAL_MS_MIN = 10
REPORTED_TUNING = ("mechanism", "fanout", "own_fanout", "exchange_interval_ms")
MECHANISMS = ("default", "log", "rumors", "anti-entropy")


def add_tuning_flags(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "--mechanism",
        dest="node_mechanism",
        metavar="NAME",
        type=_mechanism,
        help="how entries travel: 'default' or 'log' uses the replication log where it can, 'rumors' is"
        " rumor mongering with anti-entropy, and 'anti-entropy' is Merkle tree repair alone",
    )
    group.add_argument(
        "--fanout",
        dest="node_fanout",
        metavar="N",
        type=positive_count,
        help="the number of peers to which every node, including the writer, sends a rumor in each round;"
        " implies --mechanism rumors",
    )
    group.add_argument(
        "--anti-entropy-interval",
        dest="node_exchange_interval_ms",
        metavar="DURATION",
        type=_interval_ms,
        help="the mean time between a node's anti-entropy rounds (default: 10s)",
    )


def tuning_overrides(flags: argparse.Namespace) -> dict[str, Any]:
    """Return the fields of ``Tuning`` that the flags set. Raises ``CommandError`` if they conflict."""
    tuning = {"mechanism": flags.node_mechanism, "exchange_interval_ms": flags.node_exchange_interval_ms}
    if flags.node_fanout is not None:
        if flags.node_mechanism not in (None, "rumors"):
            raise usage_error(
                f"--fanout applies only to rumor mongering, not to the mechanism {flags.node_mechanism};"
                " use --mechanism rumors, or omit --fanout"
            )
        tuning |= {"mechanism": "rumors", "fanout": flags.node_fanout, "own_fanout": flags.node_fanout}
    return {name: value for name, value in tuning.items() if value is not None}


def checked_tuning(values: Mapping[str, Any]) -> "Tuning":
    """Build a ``Tuning``. Raises ``CommandError`` if a node would reject it."""
    from kvgossip.config import Mechanism, Tuning
    from kvgossip.runtime.settings import Settings, SettingsError

    fields: dict[str, Any] = {**values, "mechanism": Mechanism(values.get("mechanism", Mechanism.DEFAULT))}
    try:
        return Settings(tuning=Tuning(**fields)).tuning
    except SettingsError as error:
        raise usage_error(str(error)) from None


def _mechanism(text: str) -> str:
    if text not in MECHANISMS:
        raise argparse.ArgumentTypeError(f"{text!r} is not one of {', '.join(MECHANISMS)}")
    return "default" if text == "log" else text  # results call it by what delivers its entries


def _interval_ms(text: str) -> int:
    if milliseconds(text) < INTERVAL_MS_MIN:
        raise argparse.ArgumentTypeError(f"{text!r} must be at least {INTERVAL_MS_MIN}ms")
    return milliseconds(text)

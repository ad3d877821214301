"""Builds "did you mean" suggestions for misspelled commands and flags."""

from collections.abc import Collection, Iterable, Sequence
from difflib import get_close_matches

from kvgossip.cli.flags.interval_hints import guessed_interval
from kvgossip.terminal.output import escape


def unknown_command(word: str, path: Sequence[str], known: Collection[str]) -> str:
    """The error for ``word``, which is not among the ``known`` commands below ``path``."""
    program = " ".join(("kvgossip", *path))
    advice = f"`{program} --help` lists the commands." if path else "`kvgossip help` lists the commands."
    # Following a mistaken suggestion of `leave` would stop a node.
    if suggestion := _nearest(word.lower(), set(known) - {"leave"}):
        advice = f"Did you mean `{program} {suggestion}`?"
    return f"unknown command '{escape(word)}'. {advice}"


def flag_hint(flag: str, flags: Collection[str]) -> str | None:
    """Advise on an unknown ``flag`` that lacks a dash, or guesses at the name of an interval."""
    if f"-{flag}" in flags:
        return f"Did you mean -{flag}?"
    if "--anti-entropy-interval" in flags and (interval := guessed_interval(flag)):  # the command runs nodes
        if interval.flag:
            return f"Did you mean {interval.flag}?"
        return f"Did you mean the variable {interval.variable}? {interval.explanation}"
    return None


def nearest_flag(word: str, flags: Iterable[str]) -> str | None:
    suggestion = _nearest(word.lstrip("-"), [flag[2:] for flag in flags if flag.startswith("--")])
    return f"--{suggestion}" if suggestion else None


def _nearest(word: str, known: Iterable[str]) -> str | None:
    return next(iter(get_close_matches(word, list(known), n=1, cutoff=0.65)), None)

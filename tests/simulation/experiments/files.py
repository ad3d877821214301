"""Reads the results that experiments have stored as JSON."""

import json
from pathlib import Path
from typing import Any

from kvgossip.errors import KvGossipError
from kvgossip.lab.sim.experiments.result import Curve, Result, ResultRow, Sample


class ResultError(KvGossipError):
    """A run gave no result, a file is not a result, or a result lacks data that the report needs."""


def read(path: Path) -> Result:
    """Read a result from a JSON file. Raises ``ResultError``."""
    try:
        return from_json(path.read_text("utf-8-sig"))
    except (ResultError, UnicodeDecodeError) as error:
        raise ResultError(f"{path}: {error}") from None


def from_json(text: str) -> Result:
    """Parse a stored result. Raises ``ResultError``."""
    try:
        return _from_document(json.loads(text))
    except ValueError, KeyError, TypeError:
        raise ResultError("it is not an experiment result: remove or regenerate it") from None


def _from_document(raw: Any) -> Result:
    rows = tuple(
        ResultRow(
            row["setting"],
            row["seed_count"],
            {name: Sample(**sample) for name, sample in row["figures"].items()},
            {
                name: Curve(curve["step"], *(tuple(curve[part]) for part in ("mean", "low", "high")))
                for name, curve in row["curves"].items()
            },
        )
        for row in raw["rows"]
    )
    heading = {name: raw[name] for name in ("experiment", "name", "command", "made_with", "date", "took_s")}
    return Result(**heading, rows=rows, tuning=raw.get("tuning", {}))

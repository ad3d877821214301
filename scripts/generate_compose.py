"""Generate the variables of ``x-tuning`` in docker/compose.yaml from the fields of ``Tuning``.

make generate                                 # after adding, renaming or removing a field
python scripts/generate_compose.py --check    # part of ``make gate``
"""

import argparse
import re
import sys
import textwrap
from pathlib import Path

from kvgossip.cli.flags.command_settings import tuning_settings

COMPOSE = Path(__file__).parents[1] / "docker/compose.yaml"
SHORTHANDS = ("KVGOSSIP_PROFILE", "KVGOSSIP_MECHANISM", "KVGOSSIP_FANOUT", "KVGOSSIP_ANTI_ENTROPY_INTERVAL")
"""The variables of the flags that set tuning settings."""
_BLOCK = re.compile(r"^x-tuning: &tuning \{[^}]*\}", re.MULTILINE)


def main(argv: list[str] | None = None, path: Path = COMPOSE) -> int:
    parser = argparse.ArgumentParser(description="Generate the tuning variables of docker/compose.yaml.")
    parser.add_argument(
        "--check", action="store_true", help="write nothing, and fail if the file is outdated"
    )
    is_check = parser.parse_args(argv).check
    text = path.read_text("utf-8")
    generated, count = _BLOCK.subn(_format_block(), text)
    if count != 1:
        sys.exit(f"{path} must contain `x-tuning: &tuning {{ ... }}` exactly once")
    if generated == text:
        return 0
    if is_check:
        print(f"x-tuning in {path} does not match Tuning; run `make generate`")
        return 1
    path.write_text(generated, "utf-8")
    return 0


def _format_block() -> str:
    variables = sorted(setting.variable for setting in tuning_settings())
    lines = [", ".join(SHORTHANDS) + ",", *textwrap.wrap(", ".join(variables), width=138), "}"]
    return "\n  ".join(["x-tuning: &tuning {", *lines])


if __name__ == "__main__":
    sys.exit(main())

"""Keeps the commands and flags of releases up to 0.4.0 working after they were renamed.

``kvgossip add visits --name once`` means ``kvgossip incr visits --idempotency-key once``. Help and shell
completion offer only the current names. A renamed flag keeps its ``dest``, and with it its old variable and
file key (see ``setting.py``).
"""

import argparse

OLD_COMMANDS: dict[tuple[str, ...], tuple[str, ...]] = {
    ("add",): ("incr",),
    ("map-add",): ("map-incr",),
    ("retirement",): ("gc",),
    ("sim", "tallies"): ("sim", "datatypes"),
}
OLD_FLAGS: dict[tuple[str, ...], dict[str, str]] = {
    ("incr",): {"--name": "--idempotency-key"},
    ("invite",): {"--for": "--ttl", "--take-back": "--revoke"},
    ("put",): {"--copies": "--replicas"},
    ("restore",): {"--rewind": "--rollback"},
    ("set",): {"--copies": "--replicas"},
}


def accept_old_flags(path: tuple[str, ...], command: argparse.ArgumentParser) -> None:
    """Add a command's old flags to argparse's lookup table, which help and usage do not read."""
    actions_by_flag = command._option_string_actions
    for old, new in OLD_FLAGS.get(path, {}).items():
        actions_by_flag[old] = actions_by_flag[new]

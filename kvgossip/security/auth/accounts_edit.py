"""Changes of the text of a file of accounts, which leave the rest as it is: comments and order."""

from collections.abc import Callable, Sequence

from kvgossip.security.auth.accounts_file import ACCOUNT, Listed

INDENT = "  "
NEW_FILE = (
    "# Accounts and permissions, for `kvgossip serve --accounts`. Edit this file with `kvgossip account`.\n"
)


def with_account(text: str, name: str, lines: Sequence[str]) -> str:
    """``text`` with an account at its end."""
    end = _line_end(text)
    own = (f"{ACCOUNT} {name}", *(INDENT + line for line in lines))
    return _ended(text) + "".join(line + end for line in own)


def without_account(text: str, account: Listed) -> str:
    """``text`` without an account. Comments above it and below it stay."""
    lines = text.split("\n")
    del lines[account.first : account.last + 1]
    return "\n".join(lines)


def with_lines(
    text: str, account: Listed, new: Sequence[str], *, in_place_of: Callable[[str], bool] = lambda line: False
) -> str:
    """``text`` with other lines in an account.

    ``in_place_of`` is asked about each of its lines, without the space around it. New lines stand where the
    first of those was, or below the last one of their kind, or at the end of the account.
    """
    lines = _ended(text).split("\n")
    own = [index for index in range(account.first + 1, account.last + 1) if _says_something(lines[index])]
    old = [index for index in own if in_place_of(lines[index].strip())]
    kinds = {line.split()[0] for line in new}
    kin = [index for index in own if lines[index].split()[0] in kinds]
    at = old[0] if old else kin[-1] + 1 if kin else account.last + 1
    sample = lines[own[0]] if own else INDENT
    indent = sample[: len(sample) - len(sample.lstrip())]
    end = _line_end(text).removesuffix("\n")
    kept = [line for index, line in enumerate(lines) if index not in old]
    kept[at:at] = [indent + line + end for line in new]
    return "\n".join(kept)


def _line_end(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _ended(text: str) -> str:
    """``text`` with an end to its last line."""
    return text if not text or text.endswith("\n") else text + _line_end(text)


def _says_something(line: str) -> bool:
    return bool(line.strip()) and not line.strip().startswith("#")

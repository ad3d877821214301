"""Edits the text of an accounts file while preserving its comments and order.

An account is an ``account NAME`` line followed by lines that each start with a keyword, such as ``password``
or ``write`` (``accounts_file.py``). An ``AccountDefinition`` holds line numbers, so it must have been parsed
from the same text.
"""

from collections.abc import Callable, Sequence

from kvgossip.security.auth.accounts_file import ACCOUNT, AccountDefinition

INDENT = "  "
NEW_FILE_HEADER = (
    "# Accounts and permissions, for `kvgossip serve --accounts`. Edit this file with `kvgossip account`.\n"
)


def with_account(text: str, name: str, lines: Sequence[str]) -> str:
    """Return ``text`` with a new account appended."""
    newline = _newline_of(text)
    block = (f"{ACCOUNT} {name}", *(INDENT + line for line in lines))
    return _with_final_newline(text) + "".join(line + newline for line in block)


def without_account(text: str, account: AccountDefinition) -> str:
    """Return ``text`` without ``account``, keeping the comments above and below it."""
    lines = text.split("\n")
    del lines[account.first_line : account.last_line + 1]
    return "\n".join(lines)


def with_lines(
    text: str,
    account: AccountDefinition,
    new_lines: Sequence[str],
    *,
    replaces: Callable[[str], bool] = lambda line: False,
) -> str:
    """Return ``text`` with ``new_lines`` added to ``account``, and matching lines removed.

    ``replaces`` receives each stripped line of the account. The new lines take the position of the first
    match. Without a match, they follow the last line with the same keyword, or else go at the end of the
    account.
    """
    lines = _with_final_newline(text).split("\n")
    body = [
        index for index in range(account.first_line + 1, account.last_line + 1) if _is_directive(lines[index])
    ]
    replaced = [index for index in body if replaces(lines[index].strip())]
    kinds = {line.split()[0] for line in new_lines}
    same_kind = [index for index in body if lines[index].split()[0] in kinds]
    insert_at = replaced[0] if replaced else same_kind[-1] + 1 if same_kind else account.last_line + 1
    sample = lines[body[0]] if body else INDENT
    indent = sample[: len(sample) - len(sample.lstrip())]
    # The lines were split at LF, so in a CRLF file each new line needs its own CR.
    newline = _newline_of(text).removesuffix("\n")
    kept = [line for index, line in enumerate(lines) if index not in replaced]
    kept[insert_at:insert_at] = [indent + line + newline for line in new_lines]
    return "\n".join(kept)


def _newline_of(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _with_final_newline(text: str) -> str:
    return text if not text or text.endswith("\n") else text + _newline_of(text)


def _is_directive(line: str) -> bool:
    return bool(line.strip()) and not line.strip().startswith("#")

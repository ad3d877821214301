"""The credentials file, which holds all that a client needs: the nodes' URLs, their CA and a token.

``kvgossip init`` and ``kvgossip account --save-credentials`` write it. It is TOML, and its certificate starts
a line, so that programs such as curl also accept it as a CA file.
"""

import json
from pathlib import Path
from typing import NamedTuple

from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.setting_files import read_setting_text

CREDENTIALS_VARIABLE = "KVGOSSIP_CREDENTIALS_FILE"
_KEYS = ("account", "url", "token", "ca")
_REMEDY = "create one with `kvgossip account add NAME --save-credentials FILE`"


class CredentialsFile(NamedTuple):
    """A field is empty if the file omits it, or if another setting overrides it."""

    path: Path
    account: str
    url: str
    """One or more URLs, separated by commas."""
    token: str
    ca: str
    """Certificates in PEM form. Without any, the system's CAs are trusted."""

    @staticmethod
    def read(path: Path) -> CredentialsFile:
        """Raises ``SettingError``, whose message never contains the token."""
        import tomllib

        text = read_setting_text(path, "credentials-file")
        try:
            document = tomllib.loads(text)
        except tomllib.TOMLDecodeError, RecursionError:
            raise SettingError(f"{path} is not a credentials file, or is truncated: {_REMEDY}") from None
        for key, value in document.items():
            if key not in _KEYS or not isinstance(value, str):
                raise SettingError(f"{path} may hold only the strings {', '.join(_KEYS)}: {_REMEDY}")
        for key in ("url", "token"):
            if not document.get(key):
                raise SettingError(f"{path} has no {key}: {_REMEDY}")
        return CredentialsFile(path.absolute(), *(document.get(key, "") for key in _KEYS))

    def encode(self) -> bytes:
        lines = [
            f"# Keep this file private. Name it in {CREDENTIALS_VARIABLE}, or with --credentials-file.",
            f"account = {json.dumps(self.account, ensure_ascii=False)}",
            f"url = {json.dumps(self.url, ensure_ascii=False)}",
            *([f'ca = """\n{self.ca}"""'] if self.ca else []),
            f'token = "{self.token}"',  # last, so that a truncated file is refused
        ]
        return "".join(f"{line}\n" for line in lines).encode()

"""The credentials file, which holds all that a client needs: the nodes' URLs, their CA and a token.

``kvgossip init`` and ``kvgossip account --save-credentials`` write it. It is TOML, and its certificate starts
a line, so that programs such as curl also accept it as a CA file.

Release 0.17.0 refuses a file with a key that it does not know. The settings that it lacks therefore follow
``#:``, which makes them comments to it.
"""

import json
import re
from pathlib import Path
from typing import NamedTuple

from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.setting_files import read_setting_text

CREDENTIALS_VARIABLE = "KVGOSSIP_CREDENTIALS_FILE"
NEAREST = "nearest"
_KEYS = ("account", "url", "token", "ca", "order", "local_url")
_SETTING_MARK = re.compile(r"^#: *(?=(?:order|local_url) *=)", re.MULTILINE)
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
    order: str = ""
    """``NEAREST``, or empty for the order of ``url``."""
    local_url: str = ""
    """Where a node on the client's own host would be, if it has one. Only ``NEAREST`` uses these URLs."""

    @staticmethod
    def read(path: Path) -> CredentialsFile:
        """Raises ``SettingError``, whose message never contains the token."""
        import tomllib

        text = read_setting_text(path, "credentials-file")
        try:
            document = tomllib.loads(_SETTING_MARK.sub("", text))
        except tomllib.TOMLDecodeError, RecursionError:
            raise SettingError(f"{path} is not a credentials file, or is truncated: {_REMEDY}") from None
        for key, value in document.items():
            if key not in _KEYS or not isinstance(value, str):
                raise SettingError(f"{path} may hold only the strings {', '.join(_KEYS)}: {_REMEDY}")
        for key in ("url", "token"):
            if not document.get(key):
                raise SettingError(f"{path} has no {key}: {_REMEDY}")
        if document.get("order", NEAREST) != NEAREST:
            raise SettingError(f'{path} has an unknown order: write "{NEAREST}", or delete that line')
        return CredentialsFile(path.absolute(), *(document.get(key, "") for key in _KEYS))

    def encode(self) -> bytes:
        lines = [
            f"# Keep this file private. Name it in {CREDENTIALS_VARIABLE}, or with --credentials-file.",
            f"account = {json.dumps(self.account, ensure_ascii=False)}",
            f"url = {json.dumps(self.url, ensure_ascii=False)}",
            *([f'#: order = "{self.order}"'] if self.order else []),
            *([f'#: local_url = "{self.local_url}"'] if self.local_url else []),
            *([f'ca = """\n{self.ca}"""'] if self.ca else []),
            f'token = "{self.token}"',  # last, so that a truncated file is refused
        ]
        return "".join(f"{line}\n" for line in lines).encode()

"""Reads a file as ``kvgossip import`` does, including the validation of its keys, but without a node."""

import gzip
import json
from io import BytesIO

from kvgossip.client.values import decode
from kvgossip.formats.parsed import ReadOptions
from kvgossip.model.ids import name_of
from kvgossip.tools.data.import_convert import FileKeys, read_file_keys

ENCODINGS = {
    "byte-order-mark": lambda text: b"\xef\xbb\xbf" + text.encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "utf-16": lambda text: text.encode("utf-16"),
    "utf-16-without-a-mark": lambda text: text.encode("utf-16-be"),
    "gzip": lambda text: gzip.compress(text.encode()),
    "blank-lines": lambda text: b"\n\n" + text.encode() + b"\n\n",
}


def read(name: str, content: str | bytes, **options) -> FileKeys:
    body = content.encode() if isinstance(content, str) else content
    return read_file_keys(BytesIO(body), name, "", ReadOptions(**options))


def assert_values(file: FileKeys, expected: dict[str, object]) -> None:
    """Compare as JSON, in which 1, 1.0 and true differ."""
    values = {name_of(key).decode(): decode(value.body, value.content_type) for key, (value,), _ in file.keys}
    assert json.dumps(values, sort_keys=True) == json.dumps(expected, sort_keys=True)


TYPED = {"name": "café", "db/port": 5432, "db/tls": True, "db/zones": ["a", 0.5], "db/motd": "a\nb\n"}
SAMPLES = {
    "a.yml": (
        "---\nname: café\ndb:\n  port: 5432\n  tls: true\n  zones: [a, 0.5]\n  motd: |\n    a\n    b\n",
        TYPED,
    ),
    "a.json": (
        '{"name": "café",\n"db": {"port": 5432, "tls": true, "zones": ["a", 0.5], "motd": "a\\nb\\n"}}\n',
        TYPED,
    ),
    "a.toml": (
        'name = "caf\\u00e9"\n[db]\nport = 5_432\ntls = true\n'
        'zones = [\n"a", # ]\n0.5]\nmotd = """\na\nb\n"""\n',
        TYPED,
    ),
    "a.ini": (
        "; all\nName = café\n[primary]\nhost = db1\nskip-dns\n[replica] ; b\nhost: 50%\n  more\n",
        {"Name": "café", "primary/host": "db1", "primary/skip-dns": "", "replica/host": "50%\nmore"},
    ),
    "a.properties": (
        "! all\ndb.url=https\\://a\nname caf\\u00e9\nchannel=alerts #ops\nlist.a=a,\\\n  b\nport=80\n",
        {"db.url": "https://a", "name": "café", "channel": "alerts #ops", "list.a": "a,b", "port": "80"},
    ),
}

"""``export`` and ``diff`` omit a keep-alive's claims, but no field of the user's."""

import json

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import memory_node, serving, url_of

BODY = json.dumps({"value_base64": "", "type": "text/plain", "stamp": [1], "until_s": 1})


def line(field, value, **changes):
    fields = {"op": "put", "kind": "map", "key": "x~holders", "field": field, "value": value}
    fields |= {"type": "application/json", "expires_ms": 4_000_000_000_000} | changes
    return json.dumps({name: item for name, item in fields.items() if item is not None}) + "\n"


def test_only_claims_are_omitted_and_older_exports_still_work(tmp_path):
    claims = [line('claim "a" 0123abcd', BODY), line('release "a"', "true")]
    own = [
        line('release "a"', "true", key="x"),
        line("ada", BODY),
        line('claim "b" 0123abcd', '{"amount": 1}'),
        line('release "b"', "true", expires_ms=None),
        line('release "c"', "true", type="text/plain"),
        line('release "d"', "1"),
    ]
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("".join(sorted(claims + own)))
    with serving(memory_node()) as server:
        for command in (("import", old), ("export", "--to", new), ("diff", old), ("diff", new)):
            assert main([*map(str, command), "--url", url_of(server)]) == ExitCode.OK
        assert list(map(json.loads, new.read_text().splitlines())) == list(map(json.loads, own))
        server.put("/v1/map/x~holders?field=ada", b"changed")
        assert main(["diff", str(old), "--url", url_of(server)]) == ExitCode.CONFLICT

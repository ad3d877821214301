"""The first example of docs/guides/redis.md does what it says."""

from pathlib import Path

from tests.docs.console import ConsoleStep, parse_steps
from tests.docs.markdown import read, scripts, section
from tests.docs.nodes import has_curl, has_redis_cli, on_free_ports, shell


@has_curl
@has_redis_cli
def test_curl_reads_what_redis_cli_has_written(tmp_path: Path) -> None:
    page = section(read("docs/guides/redis.md"), "Getting started")
    text, api, peer = on_free_ports(f"{page}\n127.0.0.1:7700\n127.0.0.1:7701").rsplit("\n", 2)
    (serve,), (write, get) = scripts(text), parse_steps(text)
    with shell(tmp_path, {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer}) as terminal:
        terminal.run(f"{serve.strip()} > log 2>&1 &")
        terminal.perform(ConsoleStep(f"curl -s http://{api}/readyz", ("ok",)))
        terminal.perform(write)
        terminal.perform(get)

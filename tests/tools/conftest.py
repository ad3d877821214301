from tests.cli.commands import run_at_server
from tests.node_fixtures import server_per_module

server = server_per_module

run = run_at_server

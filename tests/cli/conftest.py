from tests.cli.commands import run_at_server
from tests.cli.node_processes import node_starter, three_node_specs
from tests.node_fixtures import server_per_module

server = server_per_module

run = run_at_server

node_specs = three_node_specs
start = node_starter

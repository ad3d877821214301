from tests.node_fixtures import server_per_module

server = server_per_module

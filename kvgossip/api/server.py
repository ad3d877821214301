"""Starts the HTTP API of a node."""

import socket

from kvgossip.api.connections import Connections
from kvgossip.api.http.problem import Problem, raw_problem
from kvgossip.runtime.health import unannounced_problems
from kvgossip.runtime.listeners.listener import ClientListener, listen
from kvgossip.runtime.node import Node

ApiServer = ClientListener

_TLS_REQUIRED_RESPONSE = raw_problem(
    Problem.BAD_REQUEST, "this port requires TLS; use https:// instead of http:// in the URL"
)


async def start_api(node: Node, listening_socket: socket.socket) -> ApiServer:
    """Serve ``node`` on a listening socket, which is closed with the server."""
    node.replica.set_problem_source(lambda: unannounced_problems(node))  # for the checks of other members
    return await listen(
        listening_socket, Connections(node), node.client_tls, tls_required_response=_TLS_REQUIRED_RESPONSE
    )

"""The warning for commands that copy data from a node that may be cut off from the rest of its cluster."""

from contextlib import closing, suppress

from kvgossip.cli.cluster.status_format import explain_not_joined, unreached_seeds_warning
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.remote.client import Client
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.output import print_note
from kvgossip.client.errors import RequestError
from kvgossip.errors import UNREACHED_SEEDS_WARNING


def warn_about_unreached_seeds(nodes: Nodes) -> bool:
    """Warn on stderr and return True if the node that served the command has seeds that it never reached.

    Such a node may be missing the data of the members behind those seeds. ``/readyz`` tells any client that
    such seeds exist. Their addresses come from ``/v1/status``, which needs the ``observe`` permission;
    without that permission, the warning names no seed. A failed request does not fail the command.
    """
    warning = None
    with closing(Client(nodes)) as client, suppress(CommandError, RequestError):
        if UNREACHED_SEEDS_WARNING.encode() in client.probe_readiness().body:
            warning = UNREACHED_SEEDS_WARNING
            status = client.read_status()
            warning = unreached_seeds_warning(status) or explain_not_joined(status) or warning
    if warning:
        print_note(warning)
    return warning is not None

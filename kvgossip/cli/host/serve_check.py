"""Finds what ``serve`` would refuse, for ``--print-config``, by running those of its steps that only read.

Nothing is created, bound or sent. The check is often run beside a running node, so it ignores whether the
ports are free and whether the data directory can be opened.
"""

import argparse
import os
from dataclasses import fields, replace
from pathlib import Path
from random import Random

from kvgossip.cli.host.accept_invitation import needs_invitation, read_invitation
from kvgossip.cli.host.secured_node import has_own_certificate
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.runtime.accounts.enforcement import NodeAccounts
from kvgossip.runtime.settings import DEFAULT_CLUSTER, Settings
from kvgossip.runtime.startup import make_replica, open_tls
from kvgossip.store.memory import MemoryStore


def check_startup(arguments: argparse.Namespace, settings: Settings) -> None:
    """Raise the ``CommandError`` or ``KvGossipError`` with which a start would end."""
    file = getattr(arguments, "invitation_file", None)
    if not needs_invitation(arguments, settings, lambda reason: None):
        settings.check_peer_port()
    elif not (str(file) == "-" or _is_stream(file)):
        read_invitation(arguments)
    if not _is_stream(settings.secret_file):
        settings.read_secrets()
    if not _is_stream(settings.accounts):
        NodeAccounts(settings, lambda name, details: None)
    if not has_own_certificate(settings) and not any(  # its own is issued when the node starts
        _is_stream(getattr(settings, field.name)) for field in fields(settings) if "tls" in field.name
    ):
        open_tls(settings, lambda name, details: None)
    secret = ClusterSecret.derive(DEFAULT_CLUSTER)
    make_replica(
        replace(settings, data_dir=None),
        MemoryStore(secret.digest_seed),
        secret,
        peer=settings.peer_address(),
        api=settings.api_address(),
        seeds=(),
        rng=Random(),
    )


def _is_stream(file: object) -> bool:
    """True for a pipe or a device. Reading it could block, or consume what ``serve`` needs."""
    return isinstance(file, Path) and os.path.exists(file) and not (file.is_file() or file.is_dir())

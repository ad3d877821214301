"""``kvgossip watch --files --exec``: a folder and a command that are up to date with some keys."""

import argparse
import json

from kvgossip.cli.terminal.output import bytes_in
from kvgossip.cli.watch.exec_action import Reaction, signal_named
from kvgossip.cli.watch.file_sync import KeptFiles
from kvgossip.cli.watch.pending_changes import Event, Held

_WITHOUT_VALUE = ("key", "etag", "stamp")


class Keeper:
    """Takes the events of a watch (``cli/watch/event_stream.py``)."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Raises ``CommandError``."""
        self._cut = len(arguments.prefix)
        """How much of a key is not in the name of its file."""
        source = f"kv keys that begin with {arguments.prefix!r}"
        if arguments.key is not None:
            self._cut = arguments.key.rstrip("/").rfind("/") + 1
            source = f"the kv key {arguments.key!r}"
        self._files = KeptFiles(arguments.files, source) if arguments.files else None
        self._reaction: Reaction | None = None
        if arguments.command is not None:
            sends = signal_named(arguments.signal) if arguments.signal else None
            self._reaction = Reaction(arguments.command, restarts=arguments.restart, sends=sends)
        self._held = Held(keeps_events=self._files is None)
        self._keys_only = arguments.keys
        self._skips_first = arguments.only_new

    def wait_s(self) -> float | None:
        return self._held.wait_s()

    def take(self, event: Event) -> None:
        """Raises ``CommandError``."""
        kind = event.pop("event")
        event.pop("token", None)
        self._held.take(kind, event)
        if kind == "present" and self._skips_first:
            self._held.skip()
            self._skips_first = False
        if self._files is not None:
            self._write(self._files, kind, event)

    def react(self) -> None:
        """Run the command if that is due. Raises ``CommandError``."""
        changed = self._held.take_changed()
        if self._reaction is None:
            return
        if changed is None:
            self._reaction.check()
        else:
            self._reaction.react(changed, self._describe if self._files is None else None)

    def stop(self) -> None:
        if self._reaction is not None:
            self._reaction.stop()

    def _write(self, files: KeptFiles, kind: str, event: Event) -> None:
        has_changed = False
        if kind == "reset":
            files.begin_anew()
        elif kind == "present":
            files.end_walk()
        elif kind == "put":
            has_changed = files.put(event["key"][self._cut :], bytes_in(event))
        elif kind in ("delete", "expire"):
            has_changed = files.delete(event["key"][self._cut :])
        if has_changed:  # even if the key did not: somebody else may have written the file
            self._held.doubt(event["key"])

    def _describe(self) -> bytes:
        """What the command gets on its standard input."""
        held = self._held.events or {}
        events = [held[key] for key in sorted(held)]
        if self._keys_only:
            events = [{name: event[name] for name in _WITHOUT_VALUE} for event in events]
        return json.dumps(events).encode() + b"\n"

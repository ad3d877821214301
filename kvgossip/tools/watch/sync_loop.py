"""Keeps the directory and the command of ``kvgossip watch --files --exec`` in sync with the keys.

Files are updated at each event, whereas the command runs only after a debounce delay.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import IO, NamedTuple

from kvgossip.formats.text import body_from_json, escape_fully, pluralize
from kvgossip.terminal import CHANGED_VARIABLE
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import print_note
from kvgossip.tools.files.temporary import temporary_copy
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.seed_warning import warn_about_unreached_seeds
from kvgossip.tools.watch.file_origin import OriginTracker
from kvgossip.tools.watch.file_sync import UNRECORDED, DirectoryMirror
from kvgossip.tools.watch.pending_changes import ChangeTracker, Event
from kvgossip.tools.watch.supervisor import Supervisor

NAMES_BYTES_MAX = 64 << 10
"""Half of the Linux limit for one environment variable."""


_KEY_ONLY_FIELDS = ("key", "etag", "stamp")


class SyncOptions(NamedTuple):
    nodes: Nodes
    prefix: str = ""
    key: str | None = None
    files: Path | None = None
    command: str | None = None
    restart: bool = False
    signal: str | None = None
    keys_only: bool = False
    only_new: bool = False
    accept_source: bool = False


class WatchSync:
    def __init__(self, options: SyncOptions, target: str) -> None:
        """Raises ``CommandError`` if the directory, the command or the signal name is unusable."""
        self._prefix_length = len(options.prefix)
        """The number of leading characters of a key that its file name omits."""
        source = f"kv keys that begin with {options.prefix!r}"
        if options.key is not None:
            # The file of a single key is named after its last segment: ``app/db.conf`` gives ``db.conf``.
            self._prefix_length = options.key.rstrip("/").rfind("/") + 1
            source = f"the kv key {options.key!r}"
        self._files = DirectoryMirror(options.files, source) if options.files else None
        if self._files is not None:
            self._origins = OriginTracker(
                self._files, options.nodes, target, accepts_source=options.accept_source
            )
        self._action: ExecAction | None = None
        if options.command is not None:
            reload_signal = _parse_signal(options.signal) if options.signal else None
            self._action = ExecAction(options.command, restarts=options.restart, reload_signal=reload_signal)
        self._tracker = ChangeTracker(keeps_events=self._files is None)
        """Debounces the changes. Without a directory, it also keeps the values for the command's stdin."""
        self._keys_only = options.keys_only
        self._skips_initial_state = options.only_new
        self._accepts_source = options.accept_source
        self._has_checked_seeds = False

    def wait_s(self) -> float | None:
        return self._tracker.wait_s()

    def handle_event(self, event: Event) -> None:
        """Record an event and update the files. Raises ``CommandError`` if they cannot be written."""
        kind = event.pop("event")
        # The token only serves to resume the watch, so it is not passed on to the command.
        token = event.pop("token", "")
        self._tracker.handle_event(kind, event)
        if kind == "present" and self._skips_initial_state:
            # With ``--only-new``, the keys that existed at the start do not trigger the command.
            self._tracker.mark_reported()
            self._skips_initial_state = False
        if self._files is not None:
            self._origins.handle_event(kind, event, token)
            if not self._has_checked_seeds:  # only now is it known which node serves the watch
                self._has_checked_seeds = True
                # A node that has never reached some of its seeds may lack keys that exist in the cluster. The
                # files of an earlier run must not be removed just because it does not report them.
                if warn_about_unreached_seeds(self._origins.node) and not self._accepts_source:
                    self._files.protect_existing()
            self._write(self._files, kind, event)

    def react(self) -> None:
        """Run the command if that is due. Raises ``CommandError``."""
        changed = self._tracker.take_changed()
        if self._action is None:
            return
        if changed is None:
            self._action.check_running()
        else:
            self._action.react(changed, self._stdin_json if self._files is None else None)

    def stop(self) -> None:
        if self._action is not None:
            self._action.stop()

    def _write(self, files: DirectoryMirror, kind: str, event: Event) -> None:
        """Apply an event to the directory. The end of a resync removes the files of unreported keys."""
        has_changed = False
        if kind == "reset":
            files.start_resync()
        elif kind == "present" and not event.get("partial"):
            files.finish_resync()
            if foreign := files.foreign_files():
                url = self._origins.node.node_order.first.redacted
                reason = "they seem to have come from another cluster"
                if all(record.origin == UNRECORDED for record in foreign.values()):
                    reason = "an earlier release did not record which cluster they came from"
                print_note(
                    f"kept {pluralize(len(foreign), 'file')} for keys that {url} lacks, because {reason}."
                    " Correct --url, or restart the watch once with --accept-source to delete them"
                )
            elif files.protected:
                print_note(
                    f"kept {pluralize(len(files.protected), 'file')} for keys that this node lacks; to remove"
                    " obsolete files, restart the watch once the node has reached all its seeds"
                )
        elif kind == "put":
            key_suffix, value = event["key"][self._prefix_length :], body_from_json(event)
            self._origins.compare(key_suffix, event, value)
            has_changed = files.put(key_suffix, value, event.get("etag", ""))
        elif kind in ("delete", "expire"):
            has_changed = files.delete(event["key"][self._prefix_length :])
        if has_changed:  # even if the key did not change: another process may have modified the file
            self._tracker.invalidate(event["key"])

    def _stdin_json(self) -> bytes:
        """Return the current keys as a JSON array for the command's stdin."""
        latest = self._tracker.events or {}
        events = [latest[key] for key in sorted(latest)]
        if self._keys_only:
            events = [{name: event[name] for name in _KEY_ONLY_FIELDS} for event in events]
        return json.dumps(events).encode() + b"\n"


# -- the command of --exec


class ExecAction:
    """The ``--exec`` command. One that is restarted or signaled is long-running and must not exit.

    The command is split with shell syntax, but runs without a shell. Changed keys never become part of its
    arguments. Their names are passed in ``KVGOSSIP_CHANGED``, one per line.
    """

    def __init__(self, command: str, *, restarts: bool, reload_signal: signal.Signals | None) -> None:
        """Raises ``CommandError`` if the command is empty or malformed."""
        try:
            self._argv = shlex.split(command)
        except ValueError as error:
            raise CommandError(f"--exec: {error}", ExitCode.USAGE) from None
        if not self._argv:
            raise CommandError("--exec: the command is empty", ExitCode.USAGE)
        self._reload_signal = reload_signal
        self._is_long_running = restarts or reload_signal is not None
        self._supervisor = Supervisor()

    def react(self, changed: Sequence[str], make_stdin: Callable[[], bytes] | None) -> None:
        """Notify the command of the ``changed`` keys. ``make_stdin`` produces its standard input.

        Raises ``CommandError`` if the command cannot be run, or if a long-running command has exited.
        """
        if not self._is_long_running:
            self._start(changed, make_stdin)
            code = self._supervisor.wait()
            self._supervisor.child = None
            if code:
                print(f"kvgossip: {self._argv[0]} exited with code {code}", file=sys.stderr)
            return
        self.check_running()
        if self._supervisor.child is None:
            self._start(changed, make_stdin)
        elif self._reload_signal is not None:
            self._supervisor.child.send_signal(self._reload_signal)
        else:
            self.stop()
            self._start(changed, make_stdin)

    def check_running(self) -> None:
        """Raise ``CommandError`` if a long-running command has exited."""
        code = self._supervisor.poll()
        if code is not None:
            raise CommandError(f"{self._argv[0]} exited with code {code}")

    def stop(self) -> None:
        self._supervisor.stop()

    def _start(self, changed: Sequence[str], make_stdin: Callable[[], bytes] | None) -> None:
        """Start the command. Its stdin is a file, so a command that never reads cannot block the watch."""
        environment = {**os.environb, CHANGED_VARIABLE.encode(): _names(changed)}
        with ExitStack() as stack:
            stdin: int | IO[bytes] = subprocess.DEVNULL
            if make_stdin is not None:
                stdin = stack.enter_context(temporary_copy([make_stdin()]))
            self._supervisor.start(self._argv, environment, stdin=stdin)


def _parse_signal(name: str) -> signal.Signals:
    """Parse a name such as ``HUP`` or ``SIGHUP``. Raises ``CommandError``."""
    try:
        return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError:
        raise CommandError(f"{name} is not a signal name such as HUP, USR1 or TERM", ExitCode.USAGE) from None


def _names(keys: Sequence[str]) -> bytes:
    """Return the escaped names, one per line, or nothing if they do not fit in a variable."""
    names = "\n".join(map(escape_fully, keys)).encode()
    return names if len(names) <= NAMES_BYTES_MAX else b""

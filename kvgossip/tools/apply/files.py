"""Reads the files and directories of ``kvgossip apply`` into keys.

With the prefix ``app/``, the setting ``host`` in ``config/db/main.yaml`` becomes

    app/host            if that file is named, as in ``kvgossip import``
    app/db/main/host    if the directory ``config`` is named

Only a file that is absent, or that has other keys, proves that a key should be deleted. An unreadable file is
therefore an error. One that is empty, skipped or excluded leaves a *gap*: the keys that it could have, which
``--prune`` spares. The gap of ``config/db/main.yaml`` is ``app/db/main/`` if the directory is named, and all
of ``app/`` if the file is. An unread file such as ``main.yaml.gpg``, ``main.conf`` or ``.main.yaml`` may be
``main.yaml`` under a new name, so it leaves the same gap, unless that file was read.

A value is *external* if it comes from the environment, or through a symbolic link from a file that is not
part of the source. Whoever can edit the source could otherwise make ``--diff`` print a secret of the host.
"""

import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import redirect_stderr, suppress
from fnmatch import fnmatchcase
from functools import cached_property
from io import StringIO
from pathlib import Path
from shlex import quote
from typing import IO

from kvgossip.client.values import JSON
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.decoding import decode_text
from kvgossip.errors import KvGossipError
from kvgossip.formats.content_type import UTF_8_TEXT, is_utf_8, type_of_file
from kvgossip.formats.env_file import ENV_FORMAT_NAME, bare_names
from kvgossip.formats.parsed import ReadOptions, format_of_name, notice
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import Key, Kind, kind_of, make_key, name_of
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import print_note
from kvgossip.tools.data.export_format import naming_file, text_lines
from kvgossip.tools.data.import_convert import FileKey, read_file_keys
from kvgossip.tools.data.key_writer import Values
from kvgossip.tools.data.reconcile import KeyState
from kvgossip.tools.files.input_file import open_input, seekable
from kvgossip.tools.files.secret_files import check_not_secret, describe_secret
from kvgossip.tools.files.text_lines import read_content
from kvgossip.tools.remote.batches import display_name
from kvgossip.tools.remote.client import key_target
from kvgossip.tools.remote.current_values import CurrentValues

_NULL = (Value(b"null", JSON),)
_FILE_DESCRIPTOR = re.compile(r"/dev/stdin|/(?:dev|proc/self)/fd/\d+")


class SourceFiles:
    """Collects the keys of several files, and rejects a key to which two of them give different values."""

    def __init__(
        self, prefix: str, options: ReadOptions, *, stores_all_files: bool, excludes: Sequence[str]
    ) -> None:
        self.prefix = prefix
        self.external_keys: set[Key] = set()
        self._options = options
        self._stores_all_files = stores_all_files
        self._excludes = excludes
        self._used_excludes: set[str] = set()
        self._named: list[Path] = []
        """The resolved paths that the user named."""
        self._roots: list[Path] = []
        """Those of them that are not reached through an external link, which a shell pattern may match."""
        self._values: dict[Key, Values] = {}
        self._origins: dict[Key, str] = {}
        """The file and line that defined each key."""
        self._key_gaps: dict[str, str] = {}
        self._prefix_gaps: dict[str, str] = {}
        """The reason for each gap, as a clause such as ``config/db.yaml has no keys``."""
        self._renamed_gaps: dict[str, dict[str | None, str]] = {}
        """The gaps of files that may have been renamed, by prefix and by former format, if that is known."""
        self._read_formats: dict[str, set[str]] = {}
        """The formats of the files that were read in directories, by prefix."""
        self._skipped: list[str] = []
        self._hidden_files: list[str] = []

    def __len__(self) -> int:
        return len(self._values)

    def read(self, paths: Sequence[str]) -> None:
        """Read the files and directories, and print the parsers' notices. Raises ``CommandError``."""
        self._named = [_resolve(path) for path in paths if path != "-"]
        self._roots = [_resolve(path) for path in paths if path != "-" and not _has_external_link(Path(path))]
        for path in paths:
            if path == "-":
                self._parse_file(path, self.prefix)
            elif os.path.isdir(path):
                check_not_secret(path)
                if not self._read_directory(Path(path), Path(), ancestors=()):
                    self._prefix_gaps[self.prefix] = f"{path} has no files"
            elif self._is_excluded(Path(path), Path(path)):
                self._prefix_gaps[self.prefix] = f"{path} is excluded"
            else:
                self._parse_file(path, self.prefix)
                check_not_secret(path)  # the parser comes first, because it has better advice for a backup
        unused = [pattern for pattern in self._excludes if pattern not in self._used_excludes]
        advice = "name one as a PATH to read its settings, or add --all-files to store each as one value"
        for line in (
            *notice(f"skipped files with no known extension ({advice})", self._skipped),
            *notice("--exclude matches no file", unused),
        ):
            print_note(line)

    def keys(self) -> Iterator[KeyState]:
        """Yield the keys in order."""
        return ((key, CurrentValues(self._values[key], None, None)) for key in sorted(self._values))

    @property
    def sample_name(self) -> str:
        """The name of a key that the account must be able to read."""
        return name_of(min(self._values)).decode() if self._values else self.prefix

    def why_unknown(self, key: Key) -> str | None:
        """Return why the source may have a key that was not read from it, or None if it lacks the key."""
        name = name_of(key).decode()
        prefixes = [name[: index + 1] for index, character in enumerate(name) if character == "/"]
        reasons = [self._key_gaps.get(name), *map(self._prefix_gaps.get, [*reversed(prefixes), self.prefix])]
        is_read = False
        for prefix in reversed(prefixes):
            formats = self._read_formats.get(prefix, set())
            is_read |= bool(formats)  # db.md yields to db.yaml and db/a.yaml, and db.json.gpg only to db.json
            gaps = self._renamed_gaps.get(prefix, {}).items()
            reasons += [reason for former, reason in gaps if not (former in formats if former else is_read)]
        return next(filter(None, reasons), None) or self._hidden_keys.get(key)

    def _read_directory(self, directory: Path, relative: Path, ancestors: tuple[Path, ...]) -> bool:
        """Read a tree in path order, following symbolic links. Return False if it has no visible file."""
        resolved = directory.resolve()
        if resolved in ancestors:
            raise CommandError(f"{directory} links to a directory that contains it; remove the link")
        try:
            paths = sorted(directory.iterdir())
        except OSError as error:
            raise _unreadable(f"{directory}: {error.strerror}", relative) from None
        has_files = [self._read_entry(path, relative / path.name, (*ancestors, resolved)) for path in paths]
        return any(has_files)

    def _read_entry(self, path: Path, relative: Path, ancestors: tuple[Path, ...]) -> bool:
        """Read a file or a subdirectory. Return False if it is hidden, secret, or has no files."""
        is_hidden = path.name.startswith(".")
        if self._is_excluded(path, relative):
            self._leave_gap(relative, f"{path} is excluded")
            self._leave_renamed_gap(path, relative, f"{path} is excluded")
            return not is_hidden
        if is_hidden:
            self._skip_hidden(path, relative)
            return False
        if secret := describe_secret(path):
            print_note(f"skipped {path}: it is {secret}")
            self._leave_gap(relative, f"{path} is skipped")
            self._leave_renamed_gap(path, relative, f"{path} is skipped")
            return False
        try:
            mode = path.stat().st_mode
        except OSError as error:
            raise _unreadable(f"{path}: {error.strerror}", relative) from None
        if stat.S_ISDIR(mode):
            has_files = self._read_directory(path, relative, ancestors)
            if not has_files:
                self._leave_gap(relative, f"{path} has no files")
            return has_files
        try:
            if not stat.S_ISREG(mode):
                self._leave_gap(relative, f"{path} is not a regular file")
            elif file_format := format_of_name(path.name):
                self._parse_file(str(path), self._prefix_of(relative))
                self._read_formats.setdefault(self._prefix_of(relative), set()).add(file_format)
            elif self._stores_all_files:
                self._read_whole_file(path, self.prefix + relative.as_posix())
            else:
                if _resolve(path) not in self._named:
                    self._skipped.append(str(path))
                self._leave_renamed_gap(path, relative, f"{path} is skipped")
                self._key_gaps[self.prefix + relative.as_posix()] = f"{path} is skipped without --all-files"
        except CommandError as error:
            raise _unreadable(str(error), relative) from None
        return True

    def _is_excluded(self, path: Path, relative: Path) -> bool:
        """Match the name, the path within the named directory, and the path as messages show it."""
        spellings = (path.name, relative.as_posix(), f"/{relative.as_posix()}", path.as_posix())
        matching = {
            pattern
            for pattern in self._excludes
            for spelling in spellings
            if Path(pattern).as_posix() == spelling or fnmatchcase(spelling, Path(pattern).as_posix())
        }
        self._used_excludes |= matching
        return bool(matching)

    def _is_external(self, path: str) -> bool:
        """Return True unless ``path`` leads to a named file, or to a visible file in a named directory."""
        target = _resolve(path)
        return path != "-" and not any(_is_visible_in(root, target) for root in self._roots)

    def _prefix_of(self, relative: Path) -> str:
        uncompressed = relative.parent / relative.name.removesuffix(".gz")
        return f"{self.prefix}{uncompressed.with_suffix('').as_posix()}/"

    def _leave_gap(self, relative: Path, reason: str) -> None:
        """Spare the keys of an entry that is not read, whether it is a directory or a file."""
        name = self.prefix + relative.as_posix()
        self._key_gaps[name] = self._prefix_gaps[f"{name}/"] = reason
        if format_of_name(relative.name):
            self._prefix_gaps[self._prefix_of(relative)] = reason

    def _leave_renamed_gap(self, path: Path, relative: Path, reason: str) -> None:
        """Spare the keys that an unread entry had if a suffix or a leading dot was added or changed."""
        if path.name.startswith("..") or _resolve(path) in self._named:
            return
        name = path.name.lstrip(".#")
        self._key_gaps.setdefault(self.prefix + (relative.parent / name).as_posix(), reason)
        stems = [name[: match.start()] for match in re.finditer(r"[\W_]|$", name)]
        if former := next(filter(format_of_name, reversed(stems)), None):
            prefixes = [self._prefix_of(relative.parent / former)]
        else:
            stems = [name[: match.start()] for match in re.finditer(r"[.~]|$", name)]
            prefixes = [f"{self.prefix}{(relative.parent / stem).as_posix()}/" for stem in stems if stem]
        for prefix in prefixes:
            self._renamed_gaps.setdefault(prefix, {})[format_of_name(former or "")] = reason

    def _skip_hidden(self, path: Path, relative: Path) -> None:
        self._leave_gap(relative, f"{path} is hidden")
        self._leave_renamed_gap(path, relative, f"{path} is hidden")
        if format_of_name(path.name) and _resolve(path) not in self._named:
            print_note(f"skipped the hidden file {path}; name it as a PATH to apply it")
            self._hidden_files.append(str(path))

    @cached_property
    def _hidden_keys(self) -> dict[Key, str]:
        """The gaps of files such as ``.env``, which an earlier run may have named as a PATH."""
        gaps: dict[Key, str] = {}
        for path in filter(os.path.isfile, self._hidden_files):
            with suppress(CommandError), redirect_stderr(StringIO()), open_input(path) as file:
                options = self._options
                with suppress(CommandError):  # no value is used, so the file may name any variable
                    options = options._replace(inherited_names=tuple(_bare_names(file, path)))
                parsed = read_file_keys(file, path, self.prefix, options)
                gaps |= {file_key.key: f"{path} is hidden" for file_key in (parsed.keys if parsed else ())}
        return gaps

    def _parse_file(self, path: str, prefix: str) -> None:
        name = "stdin" if path == "-" else path
        with open_input(path) as opened, seekable(opened) as file:
            parsed = read_file_keys(file, name, prefix, self._options)
            # There is no result for a blank file or an export.
            if parsed is None and any(text_lines(file, name)):
                raise CommandError(f"{name} looks like a kvgossip export: load it with kvgossip import")
            is_env_file = parsed is not None and parsed.format_name == ENV_FORMAT_NAME
            inherited = {prefix + variable for variable in _bare_names(file, name)} if is_env_file else set()
        self._key_gaps |= dict.fromkeys(inherited, f"{name} names a variable that is not set")
        if parsed is None or not parsed.keys:
            print_note(f"{name} has no keys")
            self._prefix_gaps[prefix] = f"{name} has no keys"
        if parsed is not None:
            for line in parsed.notices:
                print_note(f"{name}: {line}")
            if self._options.last_wins:
                self._remove_replaced(parsed.keys)
            is_external = self._is_external(path)
            for key, values, location in parsed.keys:
                self._add(key, values, f"{name} ({location})")
                if is_external or name_of(key).decode() in inherited:
                    self.external_keys.add(key)

    def _remove_replaced(self, later: Sequence[FileKey]) -> None:
        """Let a null replace the mapping of an earlier file, and a mapping replace an earlier null."""
        nulls = {key for key, values, _ in later if values == _NULL}
        replaced = {key for key in self._values if not nulls.isdisjoint(_parents(key))} if nulls else set()
        replaced |= {
            parent for key, _, _ in later for parent in _parents(key) if self._values.get(parent) == _NULL
        }
        for key in replaced:
            del self._values[key]

    def _read_whole_file(self, path: Path, key_name: str) -> None:
        with open_input(str(path)) as file:
            body = file.read(VALUE_BYTES_MAX + 1)
        if len(body) > VALUE_BYTES_MAX:
            raise CommandError(f"{path} exceeds the value size limit of {VALUE_BYTES_MAX:,} bytes")
        try:
            key = make_key(Kind.KV, os.fsencode(key_name))
        except KvGossipError as error:
            raise CommandError(f"{path}: {error}") from None
        self._add(key, (Value(body, _content_type(path, body)),), str(path))
        if self._is_external(str(path)):
            self.external_keys.add(key)

    def _add(self, key: Key, values: Values, origin: str) -> None:
        if kind_of(key) is not Kind.KV or len(values) != 1 or values[0].expires_ms:
            raise CommandError(f"{origin}: apply writes only kv keys without a TTL; use kvgossip import")
        key_target("kv", name_of(key))  # validates the name before anything is written
        if self._values.get(key, values) != values and not self._options.last_wins:
            raise CommandError(
                f"{display_name(key)} has different values in {self._origins[key]} and in {origin}, so"
                " nothing was written. Remove one, or add --last-wins to use the later one"
            )
        self._values[key] = values
        self._origins[key] = origin


def _resolve(path: str | Path) -> Path:
    """Unlike ``Path.resolve``, this accepts a loop of links."""
    return Path(os.path.realpath(path))


def _is_visible_in(root: Path, target: Path) -> bool:
    """Kubernetes keeps the files of a mounted ConfigMap in directories whose names start with two dots."""
    return target.is_relative_to(root) and all(
        part.startswith("..") or not part.startswith(".") for part in target.relative_to(root).parts
    )


def _has_external_link(path: Path) -> bool:
    """Return whether a part of ``path`` is a link that leaves its directory or leads to a hidden file."""
    return not _FILE_DESCRIPTOR.fullmatch(str(path)) and any(
        os.path.islink(part) and not _is_visible_in(_resolve(part.parent), _resolve(part))
        for part in (path, *path.parents)
    )


def _unreadable(problem: str, relative: Path) -> CommandError:
    advice = f". To leave it out, add --exclude {quote(relative.as_posix())}" if relative.name else ""
    return CommandError(problem + advice)


def _bare_names(file: IO[bytes], name: str) -> list[str]:
    with naming_file(name):
        return bare_names(decode_text(read_content(file, ReadOptions(allows_large=True))))


def _parents(key: Key) -> Iterator[Key]:
    """Yield ``a/b`` and ``a`` for ``a/b/c``."""
    while key := Key(key.rpartition(b"/")[0]):
        yield key


def _content_type(path: Path, body: bytes) -> str:
    """Return the type as ``Value`` stores it, where the default type is the empty string."""
    content_type = type_of_file(path.name, body)
    if content_type is None:
        return UTF_8_TEXT if is_utf_8(body) else ""
    return "" if content_type == DEFAULT_CONTENT_TYPE else content_type

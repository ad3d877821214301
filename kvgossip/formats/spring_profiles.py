"""Selects the documents of a Spring Boot file, in YAML or properties, that apply to the chosen profiles.

A document with a *condition*, such as ``spring.config.activate.on-profile: trial & !eu``, overrides the
earlier ones only if that holds for the profiles of ``--profile``.

Source: the Spring Boot reference, "Working With Multi-Document Files" and "Profiles".
"""

import re
from collections.abc import Iterable, Iterator, Sequence, Set
from typing import NamedTuple

from kvgossip.formats import limits
from kvgossip.formats.parsed import ImportFormatError, ParsedFile, ParsedKey, ReadOptions, notice
from kvgossip.formats.tree import Flattener, Table, Unsupported, flatten

_OLD_CONDITION = "spring.profiles"
"""The name of the condition before Spring Boot 2.4."""
_CONDITION = re.compile(
    r"spring\.(?:profiles|config\.activate\.on[-_]?(?:profile|cloud[-_]?platform))(?:\[\d++\])?",
    re.IGNORECASE,
)
_GROUP = "spring.profiles.group."
_INCLUDE = "spring.profiles.include"
_LIST_INDEX = re.compile(r"\[\d++\].*", re.DOTALL)
_NAME = re.compile(r"[^\s()&|!]++")
_TOKEN = re.compile(rf"{_NAME.pattern}|\S")
_LIST_CHARS_MAX = 10_000


class _Document(NamedTuple):
    table: Table
    profile_lists: dict[str, list[str]]
    """The conditions, groups and inclusions by name, each with its profiles or profile expressions."""
    line: int

    @property
    def conditions(self) -> list[list[str]]:
        """The document applies if each of these lists has an expression that holds."""
        return [items for name, items in self.profile_lists.items() if items and is_condition(name)]


def is_condition(name: str) -> bool:
    return _CONDITION.fullmatch(name) is not None


def flatten_documents(
    format_name: str, tables: Sequence[Table], options: ReadOptions, notices: Sequence[str] = ()
) -> ParsedFile:
    """Like ``flatten``, but respects profiles. Raises ``ImportFormatError``."""
    documents = [_read_document(table) for table in tables if table]
    conditional = [document for document in documents if document.conditions]
    if not conditional:
        return flatten(format_name, tables, options, notices)
    expressions = (item for document in conditional for items in document.conditions for item in items)
    names = dict.fromkeys(name for expression in expressions for name in _NAME.findall(expression))
    listed = "".join(notice("Spring profiles", names))
    if not options.profiles:
        if len(documents) == 1:  # nothing is merged, as in a file such as application-dev.yaml
            notices = [*notices, f"read whole, although it is for {listed}"]
            return flatten(format_name, tables, options, notices)
        raise ImportFormatError(
            f"has documents for {listed}. Choose one with --profile NAME, or use --profile default for only"
            " the settings without a profile"
        )
    active = _active_profiles(documents, options.profiles)
    selected = [document for document in documents if _applies(document, active)]
    is_known = "default" in active or any(name in active for name in names)
    if not is_known and not any(document.conditions for document in selected):
        chosen = ",".join(options.profiles)
        raise ImportFormatError(
            f"has no document for --profile {chosen}, only for {listed}. Correct the name, or add --profile"
            " default to accept the settings without a profile"
        )
    if any(_OLD_CONDITION in document.profile_lists for document in conditional):
        selected.sort(key=lambda document: bool(document.conditions))  # their order did not matter then
    groups = {name for document in documents for name in document.profile_lists}
    known = {*names, "default"}
    if unused := [name for name in options.profiles if name not in known and _GROUP + name not in groups]:
        notices = [*notices, f"has no document for --profile {','.join(unused)}, only for {listed}"]
    flattener = _overlay(selected, options)
    return flattener.result(format_name, [*notices, *_spelling_notice(flattener.keys)])


def _spelling_notice(paths: Iterable[str]) -> list[str]:
    """Name the keys that Spring's relaxed binding treats as one, such as ``max-size`` and ``maxSize``."""
    first_spellings: dict[str, str] = {}
    pairs = []
    for path in paths:
        name = _LIST_INDEX.sub("", path).replace("/", ".")
        if (first := first_spellings.setdefault(re.sub("[-_]", "", name.lower()), name)) != name:
            pairs.append(f"{first} and {name}")
    return notice("stored separately, although Spring reads them as one setting; spell them alike", pairs)


def _read_document(table: Table) -> _Document:
    profile_lists: dict[str, list[str]] = {}
    first_line = 0
    for name, value, line in _profile_settings(table, ""):
        first_line = first_line or line
        items = profile_lists.setdefault(_LIST_INDEX.sub("", name), [])
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, Unsupported) and is_condition(name):
                raise ImportFormatError(f"has an invalid Spring profile at line {line}: {item.problem}")
            if isinstance(item, str):
                if len(item) > _LIST_CHARS_MAX:
                    raise ImportFormatError(f"has too many Spring profiles at line {line}: shorten the list")
                items += filter(None, map(str.strip, item.split(",")))
    return _Document(table, profile_lists, first_line)


def _profile_settings(table: Table, prefix: str) -> Iterator[tuple[str, object, int]]:
    """Yield the settings that concern profiles under dotted names, however the file nests them."""
    for name, value, line in table.members:
        path = prefix + name
        if not path.startswith("spring") or len(path) > 200:
            continue
        if isinstance(value, Table):
            yield from _profile_settings(value, f"{path}.")
        elif is_condition(path) or path.startswith((_GROUP, _INCLUDE)):
            yield path, value, line


def _active_profiles(documents: Sequence[_Document], chosen: Sequence[str]) -> set[str]:
    """Return the chosen profiles, and those that they or the defaults include."""
    pending = list(chosen)
    included: dict[str, list[str]] = {}
    for document in documents:
        inclusions = document.profile_lists.get(_INCLUDE, [])
        if not document.conditions:
            pending += inclusions
            groups = (item for item in document.profile_lists.items() if item[0].startswith(_GROUP))
            included |= {name.removeprefix(_GROUP): list(members) for name, members in groups}
        elif inclusions and _applies(document, set(chosen)):
            pending += inclusions
    active: set[str] = set()
    while pending:
        name = pending.pop()
        active.add(name)
        pending += included.pop(name, [])
    return active


def _applies(document: _Document, active: Set[str]) -> bool:
    return all(any(_holds(item, active, document.line) for item in items) for items in document.conditions)


def _holds(expression: str, active: Set[str], line: int) -> bool:
    """Evaluate an expression such as ``prod & (eu | !us)``. Mixing ``&`` and ``|`` needs parentheses."""
    tokens = ["", ")", *reversed(_TOKEN.findall(expression))]  # a stack, with the end at its bottom
    invalid = ImportFormatError(f"has an invalid Spring profile near line {line}: write it like a & (b | !c)")

    def operand(depth: int) -> bool:
        token = tokens.pop()
        if depth > limits.DEPTH_MAX or token in ("", ")", "&", "|"):
            raise invalid
        if token == "!":
            return not operand(depth + 1)
        return group(depth + 1) if token == "(" else token in active

    def group(depth: int) -> bool:
        results, operators = [operand(depth)], set()
        while (token := tokens.pop()) in ("&", "|"):
            operators.add(token)
            results.append(operand(depth))
        if token != ")" or len(operators) > 1:
            raise invalid
        return all(results) if "&" in operators else any(results)

    result = group(0)
    if tokens != [""]:
        raise invalid
    return result


def _overlay(documents: Sequence[_Document], options: ReadOptions) -> Flattener:
    """Let later documents override earlier ones, and leave out the conditions.

    To Spring, ``a.b`` and a nested ``b`` are one setting, and so are ``a[0]`` and ``a[1]``, because a list is
    replaced as a whole. An overridden key keeps its first spelling, whichever profile is chosen.
    """
    flattener = Flattener(options)
    settings: dict[str, dict[str, ParsedKey]] = {}
    spellings: dict[str, str] = {}
    for document in documents:
        flattener.add_table(document.table, "")
        overrides: dict[str, dict[str, ParsedKey]] = {}
        for path, key in flattener.keys.items():
            dotted = path.replace("/", ".")
            if not is_condition(dotted):
                name = spellings.setdefault(dotted, path)
                renamed = key._replace(fields={**key.fields, "key": name})
                overrides.setdefault(_LIST_INDEX.sub("", dotted), {})[name] = renamed
        settings |= overrides
        flattener.keys.clear()
    flattener.keys = {name: key for keys in settings.values() for name, key in keys.items()}
    return flattener

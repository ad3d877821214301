"""Describes a condition that never became true: its source, its last result and the values that it captured.

The report is bounded in size and time. Each ``repr`` runs in a daemon thread, because it may block on the
very lock or node that the test is waiting for.
"""

import inspect
import linecache
import reprlib
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from textwrap import dedent
from threading import Thread
from types import CodeType, FunctionType, ModuleType

LINES_MAX = 12
VALUES_MAX = 12
CHARS_MAX = 600
"""For each line of the report."""
REPR_TIMEOUT_S = 30.0
"""For all values together."""


def describe(condition: Callable[[], object], last_result: object) -> str:
    """Return the indented lines of the report."""
    function, values = _unwrap(condition)
    if isinstance(function, FunctionType):
        lines = _source(function.__code__)
        values |= _captured(function)
    else:
        lines, values = [], {"condition": function} | values
    shown = {"last result": last_result} | dict(list(values.items())[:VALUES_MAX])
    lines += [f"{name} = {text}" for name, text in _reprs(shown).items()]
    if len(values) > VALUES_MAX:
        lines.append(f"and {len(values) - VALUES_MAX} more values")
    return "\n".join(f"  {line[:CHARS_MAX]}{'...' if line[CHARS_MAX:] else ''}" for line in lines)


def _unwrap(condition: object) -> tuple[object, dict[str, object]]:
    """Return the function inside a partial or a bound method, and the arguments that it is called with."""
    values: dict[str, object] = {}
    if isinstance(condition, partial):
        values = {f"argument {index}": value for index, value in enumerate(condition.args, start=1)}
        values |= condition.keywords
        condition = condition.func
    if inspect.isroutine(condition) and hasattr(condition, "__self__"):
        values["self"] = condition.__self__
        condition = getattr(condition, "__func__", condition)
    return condition, values


def _source(code: CodeType) -> list[str]:
    """``inspect.getsource`` is not used, because it cuts off a lambda that spans several lines."""
    first = code.co_firstlineno
    last = max((end for _, end, _, _ in code.co_positions() if end), default=first)
    source = dedent("".join(linecache.getlines(code.co_filename)[first - 1 : last])).splitlines()
    lines = source[:LINES_MAX] + (["..."] if source[LINES_MAX:] else [])
    return [f"{code.co_filename}:{first}", *(f"  {line}" for line in lines)]


def _captured(function: FunctionType) -> dict[str, object]:
    """Return the variables of the closure, the default arguments, and the globals that hold data."""
    code, values = function.__code__, {}
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            values[name] = cell.cell_contents
    parameters = code.co_varnames[: code.co_argcount]
    values.update(zip(reversed(parameters), reversed(function.__defaults__ or ()), strict=False))
    values.update(function.__kwdefaults__ or {})
    for name in _names(code):
        value = function.__globals__.get(name, inspect)
        if not callable(value) and not isinstance(value, ModuleType):
            values.setdefault(name, value)
    return values


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)


def _reprs(values: dict[str, object]) -> dict[str, str]:
    texts = dict.fromkeys(values, "<repr did not return>")

    def render(name: str) -> None:
        try:
            texts[name] = _ShortRepr().repr(values[name])
        except BaseException as error:
            texts[name] = f"<repr raised {type(error).__name__}>"

    threads = [Thread(target=render, args=(name,), daemon=True) for name in values]
    deadline_s = time.monotonic() + REPR_TIMEOUT_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(deadline_s - time.monotonic(), 0))
    return dict(texts)


class _ShortRepr(reprlib.Repr):
    """Abbreviates containers, and shows the attributes of an object that has no ``repr`` of its own."""

    def __init__(self) -> None:
        super().__init__()
        self.maxlevel, self.maxdict, self.maxstring = 3, 10, 120

    def repr_instance(self, x: object, level: int) -> str:
        if type(x).__repr__ is not object.__repr__:
            return repr(x)[:CHARS_MAX]
        public = {name: value for name, value in getattr(x, "__dict__", {}).items() if name[0] != "_"}
        return f"{type(x).__name__}({self.repr1(public, level - 1) if public else ''})"

"""CPython's own tests of mappings and sets, run against ``Map`` and ``Set`` on a real node.

The tests are imported from the interpreter's ``test`` package. Many builds omit most of it, and then the
tests of Debian's own Python are unpacked instead.

A stored collection has no constructor, so the adapters below supply one.
``DIFFERENCES`` lists the tests that fail by design, and each of those must keep failing.
"""

import itertools
import json
import unittest
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType

import pytest

import kvgossip
from tests.api.server import memory_node, serving
from tests.clients.downloads import debian_files
from tests.faults.conftest import cannot_run

pytestmark = [pytest.mark.slow, pytest.mark.programs]

MAPPING_SUITES = ["BasicTestMappingProtocol", pytest.param("TestMappingProtocol", marks=pytest.mark.nightly)]
SET_SUITES = [
    *("TestSet", "TestBasicOpsEmpty", "TestBasicOpsString", "TestBinaryOps", "TestUpdateOps", "TestMutate"),
    *("TestSubsetEqualEmpty", "TestSubsetEqualNonEmpty", "TestSubsetEmptyNonEmpty", "TestSubsetPartial"),
    *("TestSubsetNonOverlap", "TestOnlySetsNumeric", "TestOnlySetsDict", "TestOnlySetsOperator"),
    *("TestOnlySetsTuple", "TestOnlySetsString", "TestOnlySetsGenerator", "TestIdentities"),
    "TestExceptionPropagation",
]
"""The other suites need non-string members, frozensets or subclasses, or test CPython's memory safety."""

STRINGS = "fields and members are strings, so numbers come back as strings and other objects are refused"
COPIES = "a value that is read is a copy, so changing it does not change the map"
HANDLE = "a collection is a handle to data on a node: it has no constructor and cannot be pickled"
REPR = "repr() shows the name and sends no request"
PAGES = "an iterator reads pages: it has no length hint, cannot be pickled and tolerates changes"
ITERABLES = "operators accept any iterable, as those of collections.abc.Set do"
LOOKUPS = "a lookup of an unhashable value finds nothing instead of raising TypeError"
ONE_STRING = "methods refuse a single string instead of splitting it, and the update methods return a count"

_OPERATORS = dict.fromkeys(
    [
        *("test_union", "test_intersection", "test_difference", "test_sym_difference"),
        *("test_update_operator", "test_intersection_update_operator"),
        *("test_difference_update_operator", "test_sym_difference_update_operator"),
    ],
    ITERABLES,
)
_UPDATES = dict.fromkeys(["test_update", "test_intersection_update", "test_difference_update"], ONE_STRING)
_BASICS = {"test_repr": REPR, "test_iteration": PAGES, "test_pickling": HANDLE}

DIFFERENCES: dict[str, dict[str, str]] = {
    "TestMappingProtocol": {
        **dict.fromkeys(["test_copy", "test_items", "test_update"], STRINGS),
        "test_fromkeys": HANDLE,
        "test_setdefault": COPIES,
    },
    "TestSet": {
        **dict.fromkeys(["test_and", "test_or", "test_sub", "test_xor"], ITERABLES),
        **dict.fromkeys(["test_contains", "test_discard", "test_remove"], LOOKUPS),
        **dict.fromkeys(["test_union", "test_badcmp", "test_cyclical_repr"], STRINGS),
        **dict.fromkeys(["test_deepcopy", "test_setOfFrozensets"], STRINGS),
        **_UPDATES,
        **dict.fromkeys(["test_difference", "test_intersection", "test_isdisjoint"], ONE_STRING),
        **dict.fromkeys(["test_symmetric_difference", "test_symmetric_difference_update"], ONE_STRING),
        "test_iterator_pickling": PAGES,
        "test_pickling": HANDLE,
    },
    "TestBasicOpsEmpty": _BASICS,
    "TestBasicOpsString": _BASICS,
    "TestOnlySetsDict": _OPERATORS,
    "TestOnlySetsTuple": _OPERATORS,
    "TestOnlySetsGenerator": _OPERATORS,
    "TestOnlySetsString": {
        **dict.fromkeys(
            ["test_union", "test_intersection", "test_difference", "test_sym_difference"], ONE_STRING
        ),
        **_UPDATES,
        "test_sym_difference_update": ONE_STRING,
    },
    "TestExceptionPropagation": {
        "test_changingSizeWhileIterating": PAGES,
        "test_instancesWithoutException": STRINGS,
    },
}

_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def kv():
    with serving(memory_node()) as server, kvgossip.Client(f"http://127.0.0.1:{server.port}") as client:
        yield client


def load(module):
    name = f"test.{module}"
    if not find_spec("test"):
        cannot_run("this Python lacks the package test")
    if not find_spec(name):
        python = Path("/usr/bin/python3").resolve().name
        root = debian_files(f"lib{python}-testsuite")
        import_module("test").__path__.append(str(root / f"usr/lib/{python}/test"))
    return import_module(name)


def map_type(kv):
    class NewMap(kvgossip.Map):
        def __init__(self, /, *pairs, **named):
            super().__init__(kv._execute, f"map/{next(_NUMBERS)}")
            self.update(*pairs, **named)

    return NewMap


def set_type(kv):
    class NewSet(kvgossip.Set):
        def __init__(self, members=(), /):
            super().__init__(kv._execute, f"set/{next(_NUMBERS)}")
            self.update(iter(members))

    return NewSet


def with_set(suite, new_set):
    """Return a subclass of ``suite`` in whose methods the name ``set`` means ``new_set``."""
    methods = {
        name: FunctionType(
            found.__code__, found.__globals__ | {"set": new_set}, name, None, found.__closure__
        )
        for base in reversed(suite.__mro__)
        if base.__module__ == suite.__module__
        for name, found in vars(base).items()
        if isinstance(found, FunctionType) and not hasattr(found, "__wrapped__")
    }
    operands = {side: new_set(getattr(suite, side)) for side in ("left", "right") if hasattr(suite, side)}
    return type(suite.__name__, (suite,), methods | operands)


def check(suite):
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(suite).run(result)
    failed = {
        getattr(test, "test_case", test)._testMethodName: trace
        for test, trace in result.failures + result.errors
    }
    expected = DIFFERENCES.get(suite.__name__, {})
    print(f"{suite.__name__}: {result.testsRun} ran, {len(failed)} differ, {len(result.skipped)} skipped")
    assert result.testsRun > 0
    assert not "\n".join(trace for name, trace in failed.items() if name not in expected)
    assert not {name for name in expected if hasattr(suite, name)} - failed.keys(), "these pass now"


@pytest.mark.parametrize("name", MAPPING_SUITES)
def test_a_map_passes_the_mapping_tests(kv, name):
    class Suite(getattr(load("mapping_tests"), name)):
        type2test = map_type(kv)

        def _reference(self):
            """The suite's hook for values that survive storage: JSON has lists, but no tuples."""
            return json.loads(json.dumps(super()._reference()))

    check(type(name, (Suite,), {}))


@pytest.mark.parametrize("name", SET_SUITES)
def test_a_set_passes_the_set_tests(kv, name):
    suite, new_set = getattr(load("test_set"), name), set_type(kv)
    if hasattr(suite, "thetype"):
        check(type(name, (suite,), {"thetype": new_set, "basetype": set}))
    else:
        check(with_set(suite, new_set))

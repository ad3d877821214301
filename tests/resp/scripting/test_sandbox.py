"""A script reaches only the allow-listed names, and cannot affect the next script."""

from pathlib import Path

import pytest

from kvgossip.resp import scripting
from tests.resp.port import Error

GLOBALS = """
    ARGV KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getmetatable ipairs
    math next os pairs pcall rawequal rawget rawset redis select server setmetatable string struct table
    tonumber tostring type unpack xpcall
"""
FIND_UNPROTECTED = """
    local seen, found = {[KEYS] = true, [ARGV] = true, [cjson.null] = true}, {}
    local function visit(value, path)
        if value == nil or seen[value] then return end
        seen[value] = true
        visit(getmetatable(value), path .. ':metatable')
        if type(value) == 'userdata' then table.insert(found, path) end
        if type(value) ~= 'table' then return end
        for key, item in pairs(value) do visit(item, path .. '.' .. key) end
        visit(select(2, pairs(value)), path .. ':state')
        if pcall(function() value.x = 1 end) or pcall(rawset, value, 'x', 1)
            or pcall(table.insert, value, 1) or pcall(setmetatable, value, {}) then
            table.insert(found, path)
        end
    end
    visit(_G, '_G')
    visit({}, 'control')
    return found
"""


def test_only_the_allowed_names_exist(client):
    names = "local names = {} for name in pairs(_G[ARGV[1]]) do table.insert(names, name) end return names"
    assert sorted(client("eval", names, 0, "_G")) == GLOBALS.encode().split()
    assert client("eval", names, 0, "os") == [b"clock"]
    assert client("eval", "return {type(string.dump), type(('').dump)}", 0) == [b"nil", b"nil"]
    assert "nonexistent global variable 'python'" in client("eval", "return python", 0)


def test_every_reachable_table_is_read_only_and_no_foreign_object_is_reachable(client):
    assert client("eval", FIND_UNPROTECTED, 0) == [b"control"]


@pytest.mark.parametrize("call", ["redis.call, 'a\\0b'", "redis.sha1hex", "cjson.decode, '{'", "bit.bor, {}"])
def test_a_caught_error_is_a_string(client, call):
    assert client("eval", f"return type(select(2, pcall({call})))", 0) == b"string"


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("\x1bLuaQ", "bytecode is not accepted"),
        ("#!lua\n\x1bLuaQ", "Error compiling"),
        (
            "local function f() \n return function(a, b, c, d, ...) end end",
            "2: a function can have at most 3",
        ),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("return unpack({}, 0, 2^31 - 1)", "too many results"),
        ("collectgarbage('stop')", "accepts only"),
        ("\n\nx = 1", "user_script:3: Attempt to modify a readonly table"),
        ("error()", "ERR nil script: "),
        ("error(setmetatable({}, {__index = error, __tostring = error}))", "ERR unknown error"),
        ("error('a\\r\\n+OK')", "a  +OK"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("coroutine.yield()", "yield"),
        ("return " + "(" * 1_000, "syntax levels"),
        ("redis.call('echo', ('x'):rep(2^20 + 1))", "the limit is 1048576"),
        ("redis.set_repl(redis.REPL_NONE)", "replicates every write"),
    ],
    ids=lambda text: ascii(text[:30]),
)
def test_an_invalid_script_gets_an_error_and_the_next_one_runs(client, source, message):
    reply = client("eval", source, 0)
    assert isinstance(reply, Error)
    assert message in reply
    assert client("eval", "return 1", 0) == 1


def test_the_bundled_lua_files_pass_the_checks_of_the_compiler(client):
    paths = list(Path(scripting.__file__).with_name("lua").glob("*.lua"))
    assert {type(client("script load", path.read_bytes())) for path in paths} == {bytes}


def test_settings_and_the_random_seed_end_with_the_script(client):
    numbers = set()
    for _ in range(3):
        assert (
            client("eval", "cjson.encode_number_precision(1) redis.setresp(3) math.randomseed(1)", 0) is None
        )
        assert client("eval", "return {cjson.encode(1.25), false}", 0) == [b"1.25", None]
        numbers.add(client("eval", "return math.random(2^30)", 0))
    assert len(numbers) > 1


@pytest.mark.parametrize(
    "command",
    ["auth x", "multi", "exec", "watch a", "reset", "quit", "subscribe a", "eval x 0", "script kill"],
)
def test_a_script_cannot_change_its_connection_or_start_another_script(client, command):
    assert "not allowed" in client("eval", "redis.call(unpack(ARGV))", 0, *command.split())

"""Scripts return the same bytes from kvgossip and from redis-server, whose libraries are written in C."""

import json
import socket
from random import Random

import pytest

from tests.resp.port import Client, encode
from tests.tools.data.redis_server import running_redis

EXPRESSIONS = r"""
    {1, -2.9, 'a', '', true, false, {2, {}}, nil, 3}
    {{ok = 'a\r\nb'}, {err = 'NO way'}, {double = 1.5}, {big_number = '12'}, {map = {a = 1}}, {set = {a = 1}}}
    {verbatim_string = {format = 'txt', string = 'a'}}
    {redis.error_reply('one'), redis.error_reply('-TWO words'), redis.status_reply('x'), redis.sha1hex(1)}
    {redis.setresp(3) or true, false, redis.call('get', 'missing') == nil}
    {redis.call('sadd', 's', 1), redis.call('smembers', 's'), redis.setresp(3) or redis.call('smembers', 's')}
    {redis.call('hset', 'h', 1, 2), redis.setresp(3) or redis.call('hgetall', 'h')}
    {redis.call('echo', 2^53), redis.call('echo', -0.25), redis.call('echo', ''), redis.call('echo', '\0\n')}
    {redis.call('set', 'a', 'x'), redis.pcall('incr', 'a').err, pcall(redis.call, 'incr', 'a')}
    {('ab'):rep(70000), unpack({1, 2, 3}, '2')}
    coroutine.wrap(function(a) coroutine.yield(redis.call('echo', a)) end)('x')
    cjson.encode({{}, {[3] = 1}, {[1.5] = true}, '/\0\127\255"\\\n', cjson.null, 1/3, 2^53})
    cjson.encode({[20] = 1})
    select('#', unpack(cjson.decode('[' .. ('1,'):rep(7998) .. '1]')))
    cjson.encode(type)
    {cjson.new().encode_max_depth(1), cjson.encode({{}}), cjson.new().encode({{cjson.new().null}})}
    cjson.encode(1/0)
    cjson.encode(cjson.decode(' [ false , null,{ "a" : [ ] } ,"\\ud83d\\ude00\\u0000", 0x10, -1E2] '))
    cjson.decode('"\\ud83d"')
    cjson.decode(('['):rep(1001) .. (']'):rep(1001))
    cjson.decode(false)
    cmsgpack.pack(nil, {}, {[2] = 1}, 1/0, ('x'):rep(32), ('x'):rep(256), ('x'):rep(65536), cjson.null)
    {cmsgpack.unpack_limit('\1\2\3\4', 2, 1)}
    cmsgpack.unpack('\221\255\255\255\255')
    cmsgpack.unpack_one('a', -1)
    cmsgpack.unpack('\193')
    {bit.tohex(255, 0), bit.tohex(255, -3), bit.tohex(-1, 99), bit.tobit(1.5), bit.tobit('2.5')}
    {struct.pack('!4 b i >h x s c2 c0', 1, 2, 3, 'a', 'bcd', 'ef'), struct.size('!bdc3')}
    {struct.unpack('Bc0sx>i3', '-\2abc\0\0\255\0\1', 2)}
    struct.unpack('i', 'abc')
    struct.unpack('b', 'a', 0)
    struct.pack('i99999999999', 1)
    struct.unpack('bc0', '\255')
""".strip().splitlines()
BIT_FUNCTIONS = "tobit bnot band bor bxor lshift rshift arshift rol ror bswap tohex"


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as port:
        client = Client(socket.create_connection(("127.0.0.1", port)))
        yield client
        client.close()


def raw_reply(client, expression, *arguments):
    """Return the undecoded reply. The text of an error is dropped, because it varies between releases."""
    client.sock.sendall(encode("eval", f"return {expression}", 0, *arguments) + encode("ping"))
    reply = b""
    while (line := client.file.readline()) not in (b"+PONG\r\n", b""):
        reply += line
    assert b"ended unexpectedly" not in reply
    assert b"Error compiling" not in reply
    return b"error" if reply.startswith(b"-") else reply


def check_same(client, reference, *script):
    assert raw_reply(client, *script) == raw_reply(reference, *script), script


@pytest.mark.parametrize("protocol", [2, 3])
def test_conversions_and_edge_cases(client, reference, protocol):
    for server in (client, reference):
        server.pipeline(f"hello {protocol}", "flushall")
    for expression in EXPRESSIONS:
        check_same(client, reference, expression)
    reference("hello 2")


@pytest.mark.parametrize(
    "body",
    [
        "{r('del', 'a'), r('del', 'a'), r('unlink', 'h', 'b', 'h'), r('del', 's', 'no'), r('dbsize')}",
        "{r('del', 'a'), r('get', 'a'), r('del', 'b'), r('incr', 'b'), #r('keys', '*'), r('del').err and 0}",
        "{r('rename', 'a', 'z'), r('del', 'a'), r('srem', 's', 1), r('del', 's'), r('del', 'b', 'h')}",
        "{r('del', 'b'), r('select', 1), r('del', 'a')}",
        "{r('flushdb'), r('del', 'a')}",
        "{r('del', 'a'), error('the delete is kept')}",
    ],
)
@pytest.mark.parametrize("listing", ["'keys', '*'", "'scan', 0"])
def test_deletes_of_listed_keys(client, reference, listing, body):
    for server in (client, reference):
        server.pipeline("flushall", "mset a 1 b 2", "hset h f 1", "sadd s 1")
    check_same(client, reference, f"(function(r) r({listing}) return {body} end)(redis.pcall)")
    assert sorted(client("keys *")) == sorted(reference("keys *"))


def random_integer(rng, bits_max):
    power = 2 ** rng.randrange(bits_max)
    return rng.choice((1, -1)) * rng.choice((power - 1, power, power + 1, rng.randrange(power)))


def random_float(rng):
    return rng.choice((0.75, rng.uniform(-1, 1))) * 2.0 ** rng.choice(
        (0, 20, 128, 129, -130, -149, -1050, 1000)
    )


def random_document(rng, depth=0):
    """An object has one member, because the order of several is unspecified."""
    text = "".join(rng.choices('a"\\/\n\x01é€😀', k=rng.randrange(20)))
    if depth < 3 and rng.random() < 0.5:
        items = [random_document(rng, depth + 1) for _ in range(rng.choice((0, 1, 3)))]
        return rng.choice((items, items * 6, {text: items}))
    return rng.choice((text, True, False, random_integer(rng, 63), random_float(rng)))


@pytest.mark.slow
def test_random_numbers(client, reference):
    rng = Random(1)
    bit_calls = ", ".join(f"bit.{name}(ARGV[1], ARGV[2] % 2^30)" for name in BIT_FUNCTIONS.split())
    for _ in range(200):
        check_same(client, reference, f"{{{bit_calls}}}", random_integer(rng, 50), random_integer(rng, 34))
        option = rng.choice(("b", "B", "h", "H", "i3", "I", "l", "L", "f", "f", "d", "d"))
        number = random_float(rng) if option in "fd" else random_integer(rng, 53)
        packed = "struct.pack(ARGV[1], ARGV[2])"
        round_trip = f"{{{packed}, ('%.17g'):format(struct.unpack(ARGV[1], {packed}))}}"
        check_same(client, reference, round_trip, rng.choice("<>") + option, number)


@pytest.mark.slow
def test_random_documents(client, reference):
    rng = Random(2)
    packed = "cmsgpack.pack(cjson.decode(ARGV[1]))"
    for _ in range(150):
        text = json.dumps(random_document(rng), ensure_ascii=rng.random() < 0.5)
        check_same(client, reference, f"{{{packed}, cjson.encode(cmsgpack.unpack({packed}))}}", text)
        cut = rng.randrange(len(text))
        check_same(client, reference, "cjson.encode(cjson.decode(ARGV[1]))", text[:cut] + text[cut + 1 :])

"""Writes Redis data of every kind, and reads it back, for the fixtures of 0.3.0 and later."""

import hashlib
import random
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from testbed.resp import Connection, encode

DATABASES = 16
# Above the size at which a collection gets an index and a second leaf.
LARGE = 300
SCRIPT = "redis.call('RPUSH', KEYS[1], ARGV[1], redis.call('TIME')[1]); return '@'"

# `@` stands for a prefix. A line is sent as one pipeline, and no command may fail.
TYPES = f"""
    SET @string text; APPEND @string ,more; SETRANGE @string 12 padded; INCRBY @count 42
    INCRBYFLOAT @float 2.5; MSET @one 1 @two 2; MSETNX @three 3; GETSET @one first; DECR @two
    SET @ttl hour EX 3600; SETEX @ex 7200 v; GETEX @three EX 3600; SET @expired x PX 1
    RPUSH @list c a b; LPUSH @list d; HSET @hash f 1 g 2; SADD @set x y z; SADD @numbers 3 1 2
    ZADD @zset 1 x 2.5 y -inf z; EXPIRE @list 3600; PEXPIRE @zset 7200000; COPY @hash @copy
    XADD @stream 1-1 f 1; XADD @stream 2-0 f 2 g 3; XADD @stream * f 4; XDEL @stream 1-1
    XGROUP CREATE @stream workers 0; XGROUP CREATE @stream idle $
    XREADGROUP GROUP workers ann COUNT 2 STREAMS @stream >; XCLAIM @stream workers bob 0 2-0
    XGROUP CREATE @empty workers $ MKSTREAM; XGROUP CREATECONSUMER @empty workers ann
    SETBIT @bits 100 1; BITFIELD @bits SET u8 0 255 INCRBY i5 20 7; BITOP XOR @xor @bits @string
    MSET @weight_a 3 @weight_b 1; SORT @numbers DESC; SORT @list ALPHA LIMIT 1 2 STORE @sorted
    SORT @list BY @weight_* GET # GET @weight_*; SORT @list BY @weight_* GET @weight_* STORE @by
    MULTI; INCR @count; SETBIT @bits 3 0; SETBIT @bits 200 1; RPOPLPUSH @list @moved; EXEC
    WATCH @count; MULTI; HINCRBY @hash f 1; EXEC
    WATCH @count; INCR @count; MULTI; DEL @hash; EXEC
    SCRIPT LOAD "return 'loaded @'"; EVAL "{SCRIPT}" 1 @effects x; PUBLISH @channel message
    EVAL "redis.call('SELECT', 2); return redis.call('SADD', KEYS[1], math.random(9))" 1 @random
"""
# On the collections of `large`.
LARGE_CHANGES = """
    LSET @large-list 150 set; LREM @large-list 0 element-7; LTRIM @large-list 5 -5
    HDEL @large-hash element-9; SPOP @large-set 20; ZREMRANGEBYRANK @large-zset 100 120
    SUNIONSTORE @union @large-set @set; ZUNIONSTORE @scores 2 @large-zset @set WEIGHTS 2 3
    SORT @large-set ALPHA LIMIT 0 3; SORT @large-list ALPHA DESC LIMIT 0 150 STORE @large-sorted
    XGROUP CREATE @large-stream workers 0; XTRIM @large-stream MAXLEN ~ 150
    XREADGROUP GROUP workers ann COUNT 140 STREAMS @large-stream >
    XACK @large-stream workers 110-0; XAUTOCLAIM @large-stream workers bob 0 0 COUNT 10
"""
# What cluster version 6 adds. `%` stands for a name.
LIBRARY = "#!lua name=%\nredis.register_function('%', function() return 'in %' end)"
SINCE_0_4 = """
    HSET @fields f 1 g 2 h 3; HEXPIRE @fields 3600 FIELDS 1 f; HPEXPIRE @fields 1 FIELDS 1 h
    HEXPIRE @large-hash 7200 FIELDS 1 element-1; PFADD @sketch x y z; GEOADD @geo 13.4 38.1 x
    CONFIG SET maxmemory-policy volatile-lfu maxmemory 150mb; GET @ttl; GET @ttl
"""
READS = {
    "string": ["STRLEN @", "BITCOUNT @", "GETRANGE @ 0 4095"],
    "list": ["LRANGE @ 0 -1"],
    "hash": ["HGETALL @"],
    "set": ["SMEMBERS @"],
    "zset": ["ZRANGE @ 0 -1 WITHSCORES"],
    "stream": ["XINFO STREAM @ FULL COUNT 0"],
}


class Redis:
    """A client that returns replies as RESP2 text, with one character for each byte."""

    def __init__(self, address: str) -> None:
        self.connection = Connection(int(address.split(":")[1]))

    def pipeline(self, commands: list[list[str]]) -> list[str]:
        encoded = [encode([word.encode("latin-1") for word in words]) for words in commands]
        return [reply.decode("latin-1") for reply in self.connection.exchange(encoded)]

    def call(self, *words: str) -> str:
        return self.pipeline([list(words)])[0]

    def run(self, lines: str, prefix: str = "") -> None:
        for line in lines.replace("@", prefix).strip().splitlines():
            commands = [shlex.split(it) for it in re.findall(r'(?:"[^"]*"|[^;])+', line)]
            for words, reply in zip(commands, self.pipeline(commands), strict=True):
                if reply.startswith("-"):
                    raise SystemExit(f"{words[:4]}: {reply}")

    def expect_error(self, error: str, *commands: str) -> None:
        reply = self.pipeline([command.split() for command in commands])[-1]
        if not reply.startswith(f"-{error}"):
            raise SystemExit(f"{commands[-1][:40]}: expected {error}, got {reply[:80]}")


def large() -> str:
    numbers = range(1, LARGE + 1)
    elements = " ".join(f"element-{n}" for n in numbers)
    pairs = " ".join(f"{n % 7} element-{n}" for n in numbers)
    fields = " ".join(f"element-{n} {n % 7}" for n in numbers)
    return "\n".join(
        [
            f"RPUSH @large-list {elements} {'long' * 1000}; SADD @large-set {elements}",
            f"HSET @large-hash {fields} long {'long' * 1000}; ZADD @large-zset {pairs}",
            "; ".join(f"XADD @large-stream {n}-0 f v" for n in numbers),
            "SETRANGE @large-string 70000 end",
        ]
    )


def write_types(redis: Redis, prefix: str) -> None:
    for database in 15, 0:
        redis.run(f"SELECT {database}")
        redis.run(TYPES, prefix)
    redis.run(large(), prefix)
    redis.run(LARGE_CHANGES, prefix)
    redis.run("COPY @large-zset @large-zset DB 1; MOVE @copy 1", prefix)
    session = redis.call("ONCE", "OPEN")[1:-2]
    redis.run(f"ONCE {session} 1 INCR @once; ONCE {session} 1 INCR @once", prefix)


def write_types_of_0_4(redis: Redis, prefix: str) -> None:
    redis.run(SINCE_0_4, prefix)
    redis.call("FUNCTION", "LOAD", LIBRARY.replace("%", prefix.strip("/")))


def write_every_command(redis: Redis, source: Path) -> None:
    """Runs the release's command templates, valid or not, alone, in MULTI and in scripts."""
    head, *groups = re.split(r"(?m)^\[.*\]$", (source / "tests/redis/collections.txt").read_text())
    choices = {name: words.split() for name, words in re.findall(r"(?m)^(\w+): (.*)", head)}
    # The other databases keep what `write_types` wrote.
    choices["database"] = ["3", "4", "16"]
    choose = random.Random(0).choice

    def words(template: str) -> list[str]:
        line = re.sub(r"<(\w+)>", lambda it: choose(choices[it[1]]), template.lstrip("+~!"))
        return [word.replace("''", "") for word in line.split()]

    script = ["EVAL", "return redis.pcall(unpack(ARGV))", "0"]
    for group in groups:
        lines = [it for it in group.strip().splitlines() if not it.startswith(("SELECT", "WATCH"))]
        fill = [words(line) for line in ["SELECT 3", "FLUSHDB", "SET string text"]]
        fill += [words(line) for line in lines if line.startswith("+")]
        for start in range(0, len(lines), 8):
            some = lines[start : start + 8]
            redis.pipeline([*fill, *map(words, some)])
            redis.pipeline([*fill, ["MULTI"], *map(words, some), ["EXEC"]])
            redis.pipeline([*fill, *(script + words(line) for line in some)])
    redis.run("SELECT 0")


def write_large_changes(redis: Redis) -> None:
    """Changes more in one entry than the history keeps, and exceeds limits."""
    bits = "; ".join(f"SETBIT bitmap {bit} 1" for bit in range(40))
    redis.run(f"SETBIT bitmap 4000000 1\nMULTI; {bits}; EXEC\n{bits}")
    redis.run("""EVAL "for i = 50, 60 do redis.call('SETBIT', 'bitmap', i, 1) end" 0""")
    redis.expect_error("ERR", "SETRANGE bitmap 900000000 x")
    redis.expect_error("ERR", "MULTI", "SET undone x", *["GET bitmap"] * 40, "EXEC")


def contents(
    redis: Redis, prefixes: list[str], is_since_0_4: bool
) -> Iterator[tuple[list[str], str]]:
    """Commands that read everything, each with its reply."""

    def ask(*words: str) -> tuple[list[str], str]:
        return list(words), redis.call(*words)

    for prefix in prefixes:
        yield ask("EVALSHA", hashlib.sha1(f"return 'loaded {prefix}'".encode()).hexdigest(), "0")
        text = SCRIPT.replace("@", prefix)
        yield ask("SCRIPT", "EXISTS", hashlib.sha1(text.encode()).hexdigest())
        if is_since_0_4:
            yield ask("FCALL", prefix.strip("/"), "0")
            yield ask("PFCOUNT", f"{prefix}sketch")
            yield ask("HTTL", f"{prefix}fields", "FIELDS", "1", "f")
            yield ask("HTTL", f"{prefix}large-hash", "FIELDS", "1", "element-1")
    yield ask("CONFIG", "GET", "maxmemory")
    yield ask("CONFIG", "GET", "maxmemory-policy")
    for database in range(DATABASES):
        yield ask("SELECT", str(database))
        yield (keys := ask("KEYS", "*"))
        for key in keys[1].split("\r\n")[2::2]:
            yield (kind := ask("TYPE", key))
            yield ask("TTL", key)
            for read in READS[kind[1][1:-2]]:
                yield ask(*read.replace("@", key).split())
    redis.run("SELECT 0")

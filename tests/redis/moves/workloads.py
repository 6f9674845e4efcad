"""Moves that differ in their data or their procedure."""

import time

import contents
from generator import FLUSHES
from move import Move, Outcome
from relay import Breakpoint
from servers import Import, Redis, free_port
from testbed.processes import HOST, wait_for


def every_command(move: Move) -> None:
    """Half of the commands change keys that came in the RDB file."""
    move.set_up()
    application = move.application
    templates = move.random.sample(application.templates, len(application.templates))
    loaded = {it: application.prepare(it) for it in templates[::2]}
    move.start("--follow")
    move.running.await_ready()
    for template in templates:
        application.run(loaded.get(template) or application.prepare(template), template)
    required = application.commands & set(move.cluster.leader()("ACL", "CAT", "write")) - FLUSHES
    for template in templates * 100:
        if template.names() & required - application.covered:
            application.run(application.prepare(template), template)
    assert required <= application.covered, f"never generated: {required - application.covered}"
    move.finish()


def optional_command(move: Move) -> None:
    move.set_up()
    template = move.random.choice(move.application.optional)
    prefix = move.application.prepare(template)
    move.start("--follow")
    move.running.await_ready()
    move.application.run(prefix, template)
    move.judge(move.running.finish(), Outcome.EITHER)


def replaced_contents(move: Move) -> None:
    """Commands that the import cannot repeat in raftkv."""
    move.set_up()
    move.start("--follow")
    move.write_until_ready()
    # A generated SWAPDB may have taken this key to another database.
    move.source.pipeline([["SELECT", 1], ["SET", "k", 1]])
    move.source.pipeline([["DEL", "first-key"], ["SWAPDB", 0, 1]])
    wait_for("the new copy", lambda: move.cluster.leader()("EXISTS", "k"))
    move.source("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('l', function() end)")
    lines = ["FUNCTION FLUSH", "SELECT 1", "SET moved 1", "COPY moved copied DB 0", "MOVE moved 0"]
    move.source.pipeline([line.split() for line in lines])
    move.finish()
    assert b"keys that the source no longer has" in move.running.log.read_bytes()


def full_cache(move: Move) -> None:
    """Replies count against maxmemory, of which a fifth is free. Small keys surround large ones."""
    policy = move.random.choice(["allkeys-lru", "allkeys-random"])
    move.set_up("--maxmemory-policy", policy, "--rdbcompression", "no")
    size = move.random.choice([50_000, 200_000])
    shape = move.random.choice(["SET page:#", "HSET page:# body", "RPUSH pages", "HSET pages #"])
    for number in range(8_000_000 // size):
        value = move.random.randbytes(size).decode("latin-1")
        move.source(*shape.replace("#", str(number)).split(), value)
    move.source("CONFIG", "SET", "maxmemory", int(move.source.info("used_memory")) * 5 // 4)
    move.start("--follow")
    move.finish()


def expiring_keys(move: Move) -> None:
    """Keys expire for longer than the check waits, and --until-idle must not count that."""
    move.set_up()
    move.source.pipeline([["SET", f"session:{n}", n, "PX", 700 * n] for n in range(1, 400)])
    move.start("--follow", "--until-idle", "2s")
    move.judge(move.running.exit_code())


def late_extension(move: Move) -> None:
    """A TTL passes while the command that extends it is in transit."""
    move.set_up()
    move.start("--follow")
    move.write_until_ready()
    point = move.address.breakpoint = Breakpoint(rb"delayed\r\n", is_request=False)
    lines = [
        *["SET lock 1 PX 300", "SET count 41 PX 300", "SADD set x", "PEXPIRE set 300"],
        *["HSET hash f 1 g 2", "HPEXPIRE hash 300 FIELDS 1 f", "RPUSH list x", "PEXPIRE list 300"],
        "INCR delayed",
        *["EXPIRE lock 1000", "INCR count", "PERSIST count", "SUNIONSTORE union set"],
        *["HPERSIST hash FIELDS 1 f", "LSET list 0 y", "RENAME list kept", "PERSIST kept"],
    ]
    move.source.pipeline([line.split() for line in lines])
    with move.held_at(point):
        wait_for("the TTLs to be set", lambda: move.cluster.leader()("EXISTS", "delayed"))
        time.sleep(1.5)
    move.finish()


def write_to_copy(move: Move) -> None:
    """A client changes raftkv after the first comparison."""
    move.set_up()
    move.start("--follow")
    move.write_until_ready()
    lines = [
        "APPEND first-key x",
        "DEL first-key",
        "EXPIRE first-key 300",
        "SET extra 1",
        "FLUSHDB",
    ]
    move.cluster.leader()(*move.random.choice(lines).split())
    move.finish(Outcome.EITHER)


def silent_replica(move: Move) -> None:
    """The source is a replica whose link is up, but delivers nothing."""
    move.set_up()
    link = move.sandbox.relay(move.source.port)
    replica = Redis(move.sandbox, "--replicaof", HOST, link.port)
    replica.catch_up(move.source)
    move.address.target = replica.port
    move.start("--follow")
    move.write_until_ready()
    point = link.breakpoint = Breakpoint(rb"delayed", is_request=False)
    move.source("INCR", "delayed")
    with move.held_at(point):
        move.finish(Outcome.FAILURE)


def rewound_replica(move: Move) -> None:
    """A restarted replica serves the data of its last RDB file until it reaches its primary."""
    move.set_up()
    link = move.sandbox.relay(move.source.port)
    replica = Redis(move.sandbox, "--replicaof", HOST, link.port)
    replica.catch_up(move.source)
    move.address.target = replica.port
    move.start("--follow")
    move.write_until_ready()
    # Redis refuses SAVE until it has reaped the child that wrote the import's RDB file.
    wait_for("the background save", lambda: replica.info("rdb_bgsave_in_progress") == "0")
    replica("SAVE")
    point = move.address.breakpoint = Breakpoint(rb"\nrecent\r")
    move.source("SET", "recent", 1)
    with move.held_at(point):
        link.is_open = False
        replica.kill()
        replica.start()
        move.address.disconnect()
    # The import gets time to read the old data. The result must be the same for any length of it.
    time.sleep(3)
    link.is_open = True
    wait_for("the replica", lambda: replica.info("master_link_status") == "up")
    move.finish()


def expiry_during_new_copy(move: Move) -> None:
    """A second copy skips a key that has just expired, while raftkv has its former value."""
    move.set_up("--enable-debug-command", "yes")
    move.source("MSET", "brief", "old", "gone", 1)
    move.source("HSET", "fields", "old", 1)
    move.source("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    move.start("--follow")
    move.write_until_ready()
    # The import looks for the deleted key after it has listed the file's keys, and before the load.
    point = move.cluster.relays[0].breakpoint = Breakpoint(rb"scanfrom", holds_reply=True)
    changes = [["SWAPDB", 0, 1]] * 2 + [["DEL", "gone"], ["SET", "brief", "new", "PX", 2000]]
    if "hpexpire" in move.application.commands:
        changes += [["DEL", "fields"], ["HSET", "fields", "new", 1]]
        changes += [["HPEXPIRE", "fields", 2000, "FIELDS", 1, "new"]]
    move.source.pipeline([["MULTI"], *changes, ["EXEC"]])
    with move.held_at(point):
        move.stop_writers()
        time.sleep(2.5)
    move.finish()


def crash_during_library_load(move: Move) -> None:
    """A Clerk normally suspects a new script of having killed its leader, and gives it up."""
    move.set_up(nodes=move.random.choice([1, 3]))
    move.start("--follow")
    move.write_until_ready()
    point = Breakpoint(rb"name=held", holds_reply=True)
    for relay in move.cluster.relays:
        relay.breakpoint = point
    move.source("FUNCTION", "LOAD", "#!lua name=held\nredis.register_function('h',function()end)")
    with move.held_at(point):
        leader = move.cluster.leader()
        leader.kill()
        move.cluster.relays[move.cluster.nodes.index(leader)].disconnect()
    move.write()
    leader.start()
    move.finish()


def without_follow(move: Move) -> None:
    """A copy with SCAN outlasts a lost connection, and does not overlook a write.

    Redis counts the changes of all databases together, so the import must read the keys again.
    """
    move.set_up("--appendonly", "yes")
    move.application.write(50)
    for has_write in [False, True]:
        point = move.address.breakpoint = Breakpoint(rb"\nfirst-key\r")
        move.start()
        with move.held_at(point):
            if has_write:
                move.source("SET", "late", 1)
                # A restart resets the server's count of changes.
                if move.random.choice([True, False]):
                    move.source.stop()
                    move.source.start()
            move.address.disconnect()
        move.judge(move.running.exit_code(), Outcome.EITHER if has_write else Outcome.SUCCESS)


def start_shards(move: Move) -> list[Redis]:
    move.set_up()
    bus = free_port()
    options = ["--cluster-enabled", "yes", "--appendonly", "yes", "--cluster-port"]
    shards = [Redis(move.sandbox, *options, port) for port in [bus, free_port()]]
    shards[0]("CLUSTER", "ADDSLOTSRANGE", 0, 8191)
    shards[1]("CLUSTER", "ADDSLOTSRANGE", 8192, 16383)
    shards[1]("CLUSTER", "MEET", HOST, shards[0].port, bus)
    # An application loads its libraries on every shard alike, which the generator does not.
    application = move.application
    application.templates = [it for it in application.templates if "FUNCTION" not in it.line]
    # Valkey 9.1 accepts MSETEX at a shard that does not own its keys.
    application.templates = [it for it in application.templates if "MSETEX" not in it.line]
    application.prepared.clear()
    write_to_shards(move, shards)
    return shards


def write_to_shards(move: Move, shards: list[Redis]) -> None:
    wait_for("the shards", lambda: all("state:ok" in it("CLUSTER", "INFO") for it in shards))
    for shard in shards:
        # Each shard refuses the keys of the other.
        move.application.primary = shard
        move.write()


def migrate_slot(key: str, old: Redis, new: Redis) -> None:
    slot = old("CLUSTER", "KEYSLOT", key)
    new("CLUSTER", "SETSLOT", slot, "IMPORTING", old("CLUSTER", "MYID"))
    old("CLUSTER", "SETSLOT", slot, "MIGRATING", new("CLUSTER", "MYID"))
    keys = old("CLUSTER", "GETKEYSINSLOT", slot, 1000)
    old("MIGRATE", HOST, new.port, "", 0, 60_000, "KEYS", *keys)
    for shard in [new, old]:
        shard("CLUSTER", "SETSLOT", slot, "NODE", new("CLUSTER", "MYID"))


def shards_in_turn(move: Move) -> None:
    shards = start_shards(move)
    codes = [Import(move.sandbox, move.cluster, it.port, "--follow").finish() for it in shards]
    move.compare(contents.read(shards[0]) | contents.read(shards[1]), max(codes, key=abs))


def shards_together(move: Move) -> None:
    """What happens to one shard must not delete the keys of the other."""
    shards = start_shards(move)
    # The key b is in slot 3300.
    shards[0]("SET", "b", 1)
    imports = []
    for shard in shards:
        imports.append(Import(move.sandbox, move.cluster, shard.port, "--follow"))
        imports[-1].await_ready()
    shard = move.random.choice(shards)
    event = move.random.choice(["flush", "restart", "resharding"])
    if event == "flush":
        shard("FLUSHALL")
    elif event == "restart":
        shard.stop()
        shard.start()
    else:
        migrate_slot("b", *shards)
    write_to_shards(move, shards)
    code = max((it.finish() for it in imports), key=abs)
    if code != 1 or event != "resharding":
        move.compare(contents.read(shards[0]) | contents.read(shards[1]), code)


WORKLOADS = [
    silent_replica,
    rewound_replica,
    every_command,
    optional_command,
    replaced_contents,
    full_cache,
    expiring_keys,
    late_extension,
    write_to_copy,
    expiry_during_new_copy,
    crash_during_library_load,
    without_follow,
    shards_in_turn,
    shards_together,
]

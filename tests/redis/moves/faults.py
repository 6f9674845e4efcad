"""Faults that can happen in every phase of an import with --follow."""

import re
import signal
import time

from move import Move, Outcome
from testbed.processes import end, wait_for


def lost_connections(move: Move) -> None:
    move.set_up()
    with move.in_phase():
        for relay in [move.address, *move.cluster.relays]:
            relay.disconnect()
    move.finish()


def backlog_overflow(move: Move) -> None:
    move.set_up("--repl-backlog-size", "16kb")
    with move.in_phase():
        move.address.is_open = False
        move.address.disconnect()
        move.source("CLIENT", "KILL", "TYPE", "replica")
        if not move.are_writers_stopped:
            move.source("DEL", "first-key")
        move.source.pipeline([["SELECT", 1]] + [["SET", "k", "x" * 10_000]] * 20)
        move.address.is_open = True
    move.finish()


def source_restart(move: Move) -> None:
    """With an RDB file the replication history continues, and with an append-only file it ends."""
    move.set_up(*move.random.choice([["--appendonly", "yes"], ["--save", 3600, 1]]))
    with move.in_phase():
        move.source.stop()
        move.address.disconnect()
    move.source.start()
    move.finish()


def source_crash(move: Move) -> None:
    """The source returns to an older state, so raftkv has keys that must be deleted."""
    move.set_up()
    move.source("SAVE")
    saved = move.source.directory / "dump.rdb"
    older = saved.read_bytes()
    move.write()
    with move.in_phase():
        move.source.kill()
        move.address.disconnect()
    saved.write_bytes(older)
    move.source.start()
    move.finish(Outcome.AFTER_LOSS)


def source_flush(move: Move) -> None:
    move.set_up()
    with move.in_phase():
        move.source(move.random.choice(["FLUSHDB", "FLUSHALL"]))
    move.finish(Outcome.EITHER if move.are_writers_stopped else Outcome.SUCCESS)


def planned_failover(move: Move) -> None:
    """FAILOVER promotes the first replica that has every write, which must not be the import."""
    move.set_up()
    replica = move.source.add_replica()
    with move.in_phase():
        replica.process.send_signal(signal.SIGSTOP)
        move.source.pipeline([["SELECT", 1], ["INCR", "k"]])
        move.source("FAILOVER")
    # The import gets a head start. The result must be the same for any length of it.
    time.sleep(1)
    replica.process.send_signal(signal.SIGCONT)

    def has_chosen() -> bool:
        return move.source.info("master_failover_state") != "waiting-for-sync"

    wait_for("FAILOVER to choose a replica", has_chosen)
    assert move.source.info("master_port") == str(replica.port), "FAILOVER chose the import"
    wait_for("the failover", lambda: move.source.info("master_link_status") == "up")
    move.application.primary = replica
    move.finish(Outcome.EITHER if move.are_writers_stopped else Outcome.SUCCESS)


def address_failover(move: Move) -> None:
    """The primary dies, and its address moves to a replica that may lack the last writes."""
    move.set_up()
    replica = move.source.add_replica()
    if move.random.choice([True, False]):
        replica("REPLICAOF", "NO", "ONE")
    with move.in_phase():
        move.source.kill()
        replica("REPLICAOF", "NO", "ONE")
        move.address.target = replica.port
        move.address.disconnect()
        move.application.primary = replica
    move.finish(Outcome.AFTER_LOSS)


def deposed_primary(move: Move) -> None:
    """The application moves to a promoted replica, and the old primary is not told."""
    move.set_up()
    replica = move.source.add_replica()
    with move.in_phase():
        replica("REPLICAOF", "NO", "ONE")
        replica("SET", "after-promotion", 1)
        move.application.primary = replica
    move.finish(Outcome.FAILURE)


def stale_replica(move: Move) -> None:
    move.set_up()
    replica = move.source.add_replica()
    move.address.target = replica.port
    with move.in_phase():
        move.source("ACL", "SETUSER", "default", "-psync", "-sync")
        move.source("CLIENT", "KILL", "TYPE", "replica")
        move.source("SET", "not-replicated", 1)
    move.finish(Outcome.FAILURE)


def replica_restart(move: Move) -> None:
    move.set_up()
    replica = move.source.add_replica()
    move.address.target = replica.port
    with move.in_phase():
        replica.kill()
        move.address.disconnect()
    replica.start()
    wait_for("the replica", lambda: replica.info("master_link_status") == "up")
    move.finish(Outcome.EITHER if move.are_writers_stopped else Outcome.SUCCESS)


def node_restart(move: Move) -> None:
    move.set_up()
    [node] = move.cluster.nodes
    with move.in_phase():
        move.random.choice([node.stop, node.kill])()
        move.cluster.relays[0].disconnect()
    move.write()
    node.start()
    move.finish()


def leader_crash(move: Move) -> None:
    move.set_up(nodes=3)
    with move.in_phase():
        move.cluster.leader().kill()
        for relay in move.cluster.relays:
            relay.disconnect()
    move.finish()


def abandoned_import(move: Move) -> None:
    move.set_up()
    with move.in_phase():
        end(move.running.process)
    move.check_expiry()
    # A second import finds the keys of the first, of which the source may have deleted some.
    move.start("--follow", "--dry-run")
    move.running.exit_code()
    if b"the switch would fail" in move.running.log.read_bytes():
        move.cluster.leader()("FLUSHDB")
    move.are_writers_stopped = False
    code = "#!lua name=left\nredis.register_function('left',function()end)"
    move.cluster.leader()("FUNCTION", "LOAD", code)
    move.start("--follow")
    # A deletion before the import's check would get it refused.
    move.running.await_ready()
    move.write()
    move.stop_writers()
    exit_code = move.running.exit_code()
    # The operator follows the advice on libraries, which the import cannot know to be its own.
    names = re.findall(rb"library (\w+) exists only in raftkv", move.running.log.read_bytes())
    assert b"left" in names, "the import does not warn of a library that the source lacks"
    for name in names:
        move.cluster.leader()("FUNCTION", "DELETE", name.decode())
    move.judge(exit_code, Outcome.EITHER)


FAULTS = [
    stale_replica,
    deposed_primary,
    lost_connections,
    backlog_overflow,
    source_restart,
    source_crash,
    source_flush,
    planned_failover,
    address_failover,
    replica_restart,
    node_restart,
    leader_crash,
    abandoned_import,
]

"""Delays the traffic between nodes with bench/relay.c, and measures the resulting round trip."""

import os
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from statistics import median

from testbed.processes import HOST, Process, RunError, spawn

from .builds import c_program
from .host import elapsed_ms, say


@contextmanager
def running(delay_us: int, routes: Mapping[int, int]) -> Iterator[Process]:
    """Forwards each port of `routes` to its target, with the delay in each direction."""
    pairs = [f"{port}:{target}" for port, target in routes.items()]
    with spawn([c_program("relay"), delay_us, *pairs]) as child:
        if not child.stdout or not child.stdout.readline():
            raise RunError(child.communicate()[1])
        try:
            os.sched_setscheduler(child.pid, os.SCHED_FIFO, os.sched_param(1))
        except PermissionError:
            say("  the relay has no real-time priority, so busy CPUs lengthen its delay")
        yield child


def round_trip_us(port: int, target: int) -> float:
    """Returns the median time that a byte needs from `port` to the free port `target` and back."""
    with (
        socket.create_server((HOST, target)) as listener,
        socket.create_connection((HOST, port)) as near,
        listener.accept()[0] as far,
    ):

        def trip() -> None:
            near.sendall(b"x")
            far.sendall(far.recv(1))
            near.recv(1)

        return median(elapsed_ms(trip) for _ in range(50)) * 1000

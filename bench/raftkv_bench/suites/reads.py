"""What a read costs each node, and what that implies for separate machines."""

from statistics import mean

from ..load import KEYS, RESP
from ..report import Figures
from ..run import Run
from ..systems.redis import RaftkvResp

SIZES = {"three": 3, "five": 5}


def reads(run: Run) -> None:
    """Linearizable GETs from 64 connections of `redis-benchmark`, all at one follower or all at
    the leader.

    Nodes that share CPUs cannot show that reads scale. The rates are therefore calculated from each
    node's CPU time, which assumes that batches keep their size and that the network is no limit.
    """
    if not run.has("redis-benchmark"):
        return
    costs = run.table(
        *("leader_cpu_us", "serving_cpu_us", "other_cpu_us"),
        caption="Measured CPU time per read.",
        subject="clients at",
    )
    rates = run.table(
        "throughput",
        caption="Calculated from those times, not measured: machines with one core each.",
        subject="clients at",
    )
    for size in run.select(SIZES).values():
        with run.started(RaftkvResp(size=size), KEYS) as cluster:
            for _ in range(run.options.rounds):
                remote, direct = (cost(run, cluster, at_leader) for at_leader in (False, True))
                costs.add(f"{size} nodes", "a follower", remote)
                costs.add(f"{size} nodes", "the leader", direct)
                row = f"{size} machines"
                rates.add(row, "all nodes", {"throughput": spread_rate(size, direct, remote)})
                rates.add(row, "the leader", {"throughput": 1e6 / direct["leader_cpu_us"]})


def cost(run: Run, cluster: RaftkvResp, at_leader: bool) -> Figures:
    cluster.via = "leader" if at_leader else "follower"
    leader = cluster.leader()
    serving = leader if at_leader else cluster.follower()
    figures = cluster.measure(RESP["GET64"], run.options.seconds)
    others = cluster.nodes.keys() - {leader, serving}
    return {
        "leader_cpu_us": figures[f"node{leader}_cpu_us"],
        "serving_cpu_us": figures[f"node{serving}_cpu_us"],
        "other_cpu_us": mean(figures[f"node{node}_cpu_us"] for node in others),
    }


def spread_rate(size: int, direct: Figures, remote: Figures) -> float:
    """Returns the most reads per second for which no node needs more than one core."""
    # With x reads at the leader and y at each follower, the leader spends ax + by and a follower
    # cx + dy. The best mix is a corner of the region in which neither exceeds 1.
    a, b = direct["leader_cpu_us"], (size - 1) * remote["leader_cpu_us"]
    c, d = direct["other_cpu_us"], remote["serving_cpu_us"] + (size - 2) * remote["other_cpu_us"]
    corners = [(1 / max(a, c), 0.0), (0.0, 1 / max(b, d))]
    if determinant := a * d - b * c:
        corners.append(((d - b) / determinant, (a - c) / determinant))
    return 1e6 * max(x + (size - 1) * y for x, y in corners if x >= 0 and y >= 0)

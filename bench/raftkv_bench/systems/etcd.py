"""Clusters under the gRPC load of bench/etcd-load. etcd is managed through its JSON gateway."""

import json
from collections.abc import Iterable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from testbed.processes import Command, RunError, call, wait_for

from ..builds import tool
from ..load import Load
from .base import Cluster
from .raftkv import Raftkv


def grpc_load(cluster: Cluster, load: Load, seconds: float) -> Command:
    kind = ["kind=put", "leases=100"] if load.kind == "expiring" else [f"kind={load.kind}"]
    return [
        *(tool("etcd-load"), cluster.leader_first(), *kind, f"keys={load.keys}"),
        *(f"clients={load.clients}", f"connections={load.connections}"),
        *(f"value_size={load.value_bytes}", f"seconds={seconds}", "warm_up=0"),
        *([f"rate={load.rate}"] if load.rate else []),
        *(["timeout_ms=50"] if load.failover else []),
        *(["client=minimal"] if load.minimal else []),
        *(["spread=true"] if load.spread or load.kind == "watch" else []),
    ]


def post(address: str, path: str, **body: object) -> dict[str, Any]:
    with closing(HTTPConnection(address, timeout=5)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        if response.status != 200:
            raise RunError(f"{address} refused {path}: {response.read().decode()}")
        return dict(json.load(response))


class Etcd(Cluster):
    name = "etcd"
    settle_seconds = 5

    def version(self) -> str:
        return "etcd " + call(tool("etcd"), "--version").split()[2]

    def peer_url(self, node: int) -> str:
        return f"http://{self.address(node, 'peer')}"

    def node_command(self, node: int, members: Iterable[int], state: str) -> Command:
        client, peer = f"http://{self.address(node)}", self.peer_url(node)
        return [
            *(tool("etcd"), f"--name=n{node}", f"--data-dir={self.data}/{node}"),
            *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            "--initial-cluster=" + ",".join(f"n{n}={self.peer_url(n)}" for n in members),
            *(f"--initial-cluster-state={state}", f"--quota-backend-bytes={8 << 30}"),
            *("--logger=zap", "--log-level=error", *self.flags),
        ]

    def server_command(self, node: int) -> Command:
        return self.node_command(node, self.founders, "new")

    def post(self, node: int, path: str, **body: object) -> dict[str, Any]:
        return post(self.address(node), path, **body)

    def leads(self, node: int) -> bool:
        status = self.post(node, "maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def applied(self, node: int) -> int:
        return int(self.post(node, "maintenance/status").get("raftAppliedIndex", 0))

    def probe(self) -> bool:
        return any(self.leads(n) and self.post(n, "kv/put", key="cHJvYmU=") for n in self.nodes)

    def fill(self, keys: int) -> None:
        self.load(Load("fill", 256, 8, keys=keys), 0)

    def generator(self, load: Load) -> str:
        return "etcd-load"

    def load_command(self, load: Load, seconds: float) -> Command:
        return grpc_load(self, load, seconds)

    def member(self, verb: str, **body: object) -> dict[str, Any]:
        """Retries a membership request: etcd refuses to promote a learner that lags."""
        leader, path = self.leader(), f"cluster/member/{verb}"
        return wait_for(path, lambda: self.post(leader, path, **body), 300)

    def add(self, node: int) -> None:
        added = self.member("add", peerURLs=[self.peer_url(node)], isLearner=True)
        self.launch(node, self.node_command(node, [*self.nodes, node], "existing"))
        self.member("promote", ID=added["member"]["ID"])

    def remove(self, node: int) -> None:
        ids = {member["peerURLs"][0]: member["ID"] for member in self.member("list")["members"]}
        self.member("remove", ID=ids[self.peer_url(node)])

    def replace(self, node: int) -> None:
        self.remove(node)
        self.add(self.size + 1)


class RaftkvGrpc(Raftkv):
    """raftkv under etcd clients."""

    def fill(self, keys: int) -> None:
        self.load(Load("fill", 256, 8, keys=keys), 0)

    def generator(self, load: Load) -> str:
        return "etcd-load"

    def load_command(self, load: Load, seconds: float) -> Command:
        return grpc_load(self, load, seconds)

"""Sends the same generated requests to a real etcd and to random nodes of raftkv.

etcd numbers its changes 2, 3, 4 and so on. raftkv's revisions are log indexes, which have gaps and
rise without changes. Requests are generated with etcd's revisions and translated for raftkv, and
its answers are translated back. Everything else must be equal, except as `differences.py` lists.
"""

import bisect
import copy
import random
from collections import Counter
from typing import Any

import differences
import grpc
from generator import FUTURE, KEYS, OPEN, Generator
from google.protobuf.text_format import MessageToString
from grpc_client import TIMEOUT, Client, WatchStream, pb, walk
from harness import ON_ETCD, Etcd, Sandbox, say, setting

REQUESTS_PER_ROUND = 500
WATCHES_PER_ROUND = 6
EVERYTHING = {"key": b"\0", "range_end": OPEN}


def text(answer: Any) -> str:
    return answer if isinstance(answer, str) else MessageToString(answer, as_one_line=True)


def send(client: Client, method: str, request: Any) -> Any:
    """The response, or the error's code and text as a string."""
    call = getattr(client.lease if method.startswith("Lease") else client.kv, method)
    try:
        if method == "LeaseKeepAlive":
            (response,) = call(iter([request]), timeout=TIMEOUT)
            return response
        return call(request, timeout=TIMEOUT)
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"


class Revisions:
    """Translates between the two numberings."""

    def __init__(self, first: int, seed: int) -> None:
        self.random = random.Random(seed)
        # raftkv's revision for each of etcd's, which is the index.
        self.ours = [0, first]
        self.highest = first
        # The revision at which raftkv was really compacted, for one of etcd's.
        self.floors: dict[int, int] = {}

    def exact(self, revision: int) -> int:
        return self.ours[revision] if 0 < revision < FUTURE else revision

    def any_with_state_of(self, revision: int) -> int:
        """Any of raftkv's revisions from that change until just before the next."""
        if not 0 < revision < FUTURE:
            return revision
        last = self.ours[revision + 1] - 1 if revision + 1 < len(self.ours) else self.highest
        return self.random.randint(self.floors.get(revision, self.ours[revision]), last)

    def translate_request(self, request: Any) -> Any:
        if isinstance(request, pb.CompactionRequest) and request.revision in self.floors:
            return pb.CompactionRequest(revision=self.floors[request.revision])
        request = copy.deepcopy(request)
        for message in walk(request):
            for field, value in message.ListFields():
                if field.name == "revision":
                    message.revision = self.any_with_state_of(value)
                elif field.name.endswith("_revision"):
                    setattr(message, field.name, self.exact(value))
        return request

    def translate_answer(self, answer: Any) -> None:
        for message in walk(answer):
            for field, value in message.ListFields():
                if field.name in ("revision", "create_revision", "mod_revision"):
                    theirs = bisect.bisect_right(self.ours, value) - 1
                    # Only a header may lie in a gap. Other values are made to differ.
                    fits = field.name == "revision" or self.ours[theirs] == value
                    setattr(message, field.name, theirs if fits else -value)


def normalize(answer: Any) -> None:
    """Removes what depends on the node or the time, and orders what the API leaves unordered."""
    for message in walk(answer):
        if isinstance(message, pb.ResponseHeader):
            message.cluster_id = message.member_id = message.raft_term = 0
        differences.mask_answer(message)
    if isinstance(answer, pb.LeaseTimeToLiveResponse):
        answer.keys.sort()
        if 0 < answer.TTL <= answer.grantedTTL:
            answer.TTL = answer.grantedTTL
    if isinstance(answer, pb.LeaseLeasesResponse):
        answer.leases.sort(key=lambda lease: lease.ID)
    # etcd answers these from the node's own state, which may lag.
    if type(answer).__name__.startswith(("LeaseTimeToLive", "LeaseLeases", "LeaseKeepAlive")):
        answer.header.revision = 0


class Comparison:
    def __init__(self, etcd: Client, nodes: list[Client], seed: int) -> None:
        self.etcd = etcd
        self.nodes = nodes
        self.random = random.Random(seed)
        self.generator = Generator(seed)
        self.revisions = Revisions(nodes[0].get(b"a").header.revision, seed)
        self.outcomes: Counter[str] = Counter()
        self.events = 0
        self.other_faults = 0
        # One watch on each store follows the whole run, and has been compared up to `followed`.
        self.live = (WatchStream(etcd), WatchStream(self.node()))
        self.followed = 1
        for stream in self.live:
            stream.create(**EVERYTHING, prev_kv=True)

    def node(self) -> Client:
        return self.random.choice(self.nodes)

    def require_equal(self, request: Any, expected: Any, actual: Any) -> None:
        assert text(actual) == text(expected), (
            f"request {sum(self.outcomes.values())} differs (all revisions are etcd's, which is at "
            f"{self.generator.current} and compacted at {self.generator.compacted})\n"
            f"{type(request).__name__}: {text(request)}\n"
            f"etcd:   {text(expected)}\nraftkv: {text(actual)}"
        )

    def step(self, method: str, request: Any) -> None:
        if method == "Compact":
            # A compaction may cancel a watch that lags.
            self.follow()
        translated = self.revisions.translate_request(request)
        expected = send(self.etcd, method, request)
        actual = send(self.node(), method, translated)
        self.outcomes[expected if isinstance(expected, str) else method] += 1
        if not isinstance(expected, str) and not isinstance(actual, str):
            self.record(expected.header.revision, actual.header.revision)
            if method == "Compact":
                self.generator.compacted = request.revision
                self.revisions.floors[request.revision] = translated.revision
            self.revisions.translate_answer(actual)
            for answer in (expected, actual):
                normalize(answer)
        else:
            possible = [e for part in walk(request) for e in differences.possible_errors(part)]
            if actual != expected and actual in possible and expected in possible:
                self.other_faults += 1
                return
        self.require_equal(request, expected, actual)

    def record(self, theirs: int, ours: int) -> None:
        highest = self.revisions.highest
        if theirs > self.generator.current:
            assert ours > highest, f"a change has revision {ours}, but {highest} was seen before"
            self.generator.current = theirs
            self.revisions.ours.append(ours)
        self.revisions.highest = max(highest, ours)

    def compare_events(self, request: Any, theirs: list[Any], ours: list[Any]) -> None:
        for event in ours:
            self.revisions.translate_answer(event)
        if request.start_revision:
            theirs, ours = (
                differences.mask_events(events, self.generator.compacted)
                for events in (theirs, ours)
            )
        for expected, actual in zip([*theirs, "no event"], [*ours, "no event"]):
            self.require_equal(request, expected, actual)
        self.events += len(theirs)

    def follow(self) -> None:
        current = self.generator.current
        if self.followed < current:
            theirs = self.live[0].events_until(current)
            ours = self.live[1].events_until(self.revisions.exact(current))
            self.compare_events(pb.WatchCreateRequest(**EVERYTHING, prev_kv=True), theirs, ours)
            self.followed = current

    def replay(self, request: Any) -> None:
        """Compares a watch from a past revision, after `end_round` has written every key."""
        last = self.generator.current - (pb.WatchCreateRequest.NODELETE in request.filters)
        translated = self.revisions.translate_request(request)
        compacted = self.generator.compacted
        floor = self.revisions.floors.get(compacted, 0)
        if request.start_revision == compacted and translated.start_revision < floor:
            # raftkv was compacted in the gap after that change, so the next one is the first.
            request.start_revision += 1
            translated.start_revision = floor
        with WatchStream(self.etcd) as theirs, WatchStream(self.node()) as ours:
            for stream, create in ((theirs, request), (ours, translated)):
                stream.send(create_request=create)
                response = stream.receive()
                assert response.created and not response.canceled, response
            if request.start_revision < compacted:
                for stream, revision in ((theirs, compacted), (ours, floor)):
                    response = stream.receive()
                    assert response.canceled and response.compact_revision == revision, response
            else:
                events = theirs.events_until(last), ours.events_until(self.revisions.exact(last))
                self.compare_events(request, *events)

    def end_round(self) -> None:
        # Every watch gets a last event, so that no wait has to show that there are no more.
        self.step("Range", pb.RangeRequest(**EVERYTHING))
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in KEYS]
        self.step("Txn", pb.TxnRequest(success=puts))
        self.step("DeleteRange", pb.DeleteRangeRequest(**EVERYTHING))
        self.follow()
        oldest = max(self.generator.compacted, 2)
        starts = [oldest, max(oldest - 1, 2)]
        while len(starts) < WATCHES_PER_ROUND:
            starts.append(self.random.randint(oldest, self.generator.current - 1))
        for start in starts:
            self.replay(self.generator.watch(start))


def run(sandbox: Sandbox) -> None:
    seed, requests = setting("SEED"), setting("REQUESTS")
    etcd = Etcd(sandbox, 1).clients[0]
    cluster = sandbox.cluster(RAFTKV_ELECTION_MS="1000")
    # The followers of a real etcd answer serializable reads with old data.
    nodes = [cluster.clients[cluster.leader()]] if ON_ETCD else cluster.clients
    say(f"seed {seed}")
    comparison = Comparison(etcd, nodes, seed)
    for stream in comparison.live:
        sandbox.enter_context(stream)
    for number in range(1, requests + 1):
        method, request = comparison.generator.call()
        while any(differences.avoided(message) for message in walk(request)):
            method, request = comparison.generator.call()
        comparison.step(method, request)
        if number % REQUESTS_PER_ROUND == 0 or number == requests:
            comparison.end_round()
    for outcome, count in sorted(comparison.outcomes.items()):
        say(f"{count:6} {outcome}")
    say(f"{comparison.other_faults} requests with several faults were refused for another one")
    say(f"compared {sum(comparison.outcomes.values())} answers and {comparison.events} events")

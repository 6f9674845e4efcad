"""The parts of the watch protocol that etcdctl does not show."""

from grpc_client import TIMEOUT, WatchStream, pb
from harness import ON_ETCD, Cluster, equal, wait_for


def watches_share_a_stream(cluster: Cluster) -> None:
    writer = cluster.clients[0]
    with WatchStream(cluster.clients[1]) as stream:
        equal(stream.create(key=b"stream/a", watch_id=7).watch_id, 7)
        other = stream.create(key=b"stream/b").watch_id
        duplicate = stream.create(key=b"stream/c", watch_id=7)
        assert duplicate.canceled and duplicate.cancel_reason, duplicate
        equal(duplicate.watch_id, -1)
        revision = writer.put(b"stream/a", b"1")
        response = stream.receive()
        equal((response.watch_id, response.events[0].kv.mod_revision), (7, revision))
        stream.send(cancel_request=pb.WatchCancelRequest(watch_id=7))
        response = stream.receive()
        equal((response.watch_id, response.canceled), (7, True))
        # The remaining watch outlives the client's half of the stream.
        stream.close_sending()
        writer.put(b"stream/a", b"2")
        writer.put(b"stream/b", b"3")
        response = stream.receive()
        equal((response.watch_id, [e.kv.value for e in response.events]), (other, [b"3"]))


def future_watch_gets_no_earlier_events(cluster: Cluster) -> None:
    writer = cluster.clients[0]
    start = writer.put(b"future", b"") + 10
    with WatchStream(cluster.clients[2]) as stream:
        stream.create(key=b"future", start_revision=start)
        revisions = [writer.put(b"future", b"") for _ in range(12)]
        seen = [event.kv.mod_revision for event in stream.events_until(revisions[-1])]
        equal(seen, [revision for revision in revisions if revision >= start])


def progress_never_overtakes_events(cluster: Cluster) -> None:
    writer = cluster.clients[0]
    revisions = [writer.put(b"progress", bytes(20_000)) for _ in range(50)]
    latest = writer.put(b"unwatched", b"")
    for client in cluster.clients:
        with WatchStream(client) as stream:
            seen: list[int] = []

            def reaches_latest(stream: WatchStream = stream, seen: list[int] = seen) -> bool:
                # A server may ignore a request while a watch lags, so Kubernetes repeats it.
                stream.send(progress_request=pb.WatchProgressRequest())
                while not stream.responses.empty():
                    response = stream.receive()
                    seen += [event.kv.mod_revision for event in response.events]
                    if not response.events and not response.created:
                        equal(response.watch_id, -1)
                        equal(seen, [r for r in revisions if r <= response.header.revision])
                        if response.header.revision >= latest:
                            return True
                return False

            create = pb.WatchCreateRequest(key=b"progress", start_revision=revisions[0])
            stream.send(create_request=create)
            wait_for("progress beyond a write to another key", reaches_latest)


def quiet_watch_is_notified_of_progress(cluster: Cluster) -> None:
    with WatchStream(cluster.clients[1]) as stream:
        watch = stream.create(key=b"quiet", progress_notify=True).watch_id
        latest = cluster.clients[0].put(b"unwatched", b"")

        def reaches_latest() -> bool:
            response = stream.receive()
            equal((response.watch_id, len(response.events)), (watch, 0))
            return bool(response.header.revision >= latest)

        wait_for("a progress notification", reaches_latest)


def large_revision_is_fragmented_only_on_request(cluster: Cluster) -> None:
    writer = cluster.clients[0]
    keys = [b"large/%d" % number for number in range(6)]
    for key in keys:
        writer.put(key, bytes(500_000))
    span = {"key": b"large/", "range_end": b"large0"}
    revision = writer.kv.DeleteRange(pb.DeleteRangeRequest(**span), timeout=TIMEOUT).header.revision
    for fragment in (False, True):
        with WatchStream(cluster.clients[1]) as stream:
            stream.create(**span, start_revision=revision, prev_kv=True, fragment=fragment)
            pieces = [stream.receive()]
            while pieces[-1].fragment:
                pieces.append(stream.receive())
            equal(len(pieces) > 1, fragment)
            events = [event for piece in pieces for event in piece.events]
            equal([(e.kv.key, len(e.prev_kv.value)) for e in events], [(k, 500_000) for k in keys])


CHECKS = [
    watches_share_a_stream,
    future_watch_gets_no_earlier_events,
    large_revision_is_fragmented_only_on_request,
]
# etcd 3.4.23 lets progress overtake events, and notifies only every ten minutes.
if not ON_ETCD:
    CHECKS += [progress_never_overtakes_events, quiet_watch_is_notified_of_progress]

"""CoreDNS's etcd plugin serves records from the store, also without its leader."""

import json

import dns.exception
import dns.message
import dns.query
import dns.rcode
from grpc_client import TIMEOUT, pb
from harness import HOST, NODES, Production, Sandbox, say, wait_for


def run(sandbox: Sandbox) -> None:
    cluster = sandbox.production()
    login = ""
    if isinstance(cluster, Production):
        login = (
            f"  tls {cluster.certs}/ca.pem\n  credentials coredns {cluster.password('coredns')}\n"
        )
    port = sandbox.port()
    (sandbox.folder / "Corefile").write_text(
        f"example.test:{port} {{\n bind {HOST}\n errors\n"
        f" etcd {{\n  endpoint {' '.join(cluster.urls)}\n{login} }}\n}}\n"
    )
    sandbox.spawn("coredns", ["coredns", "-conf", "Corefile"])

    def publish(node: int, path: str, **record: object) -> None:
        key = f"/skydns/test/example/{path}".encode()
        cluster.clients[node].put(key, json.dumps(record).encode())

    def expect(name: str, kind: str, *records: str) -> None:
        def answered() -> bool:
            question = dns.message.make_query(f"{name}.example.test", kind)
            try:
                reply = dns.query.tcp(question, HOST, port=port, timeout=10)
            except (dns.exception.Timeout, EOFError):
                return False
            found = sorted(str(record) for group in reply.answer for record in group)
            code = dns.rcode.NOERROR if records else dns.rcode.NXDOMAIN
            return (reply.rcode(), found) == (code, list(records))

        wait_for(f"{kind} of {name} to be {records}", answered)

    publish(0, "web/one", host="192.0.2.1")
    publish(1, "web/two", host="192.0.2.2")
    publish(2, "db", host="192.0.2.3", port=5432)
    publish(0, "note", text="hello")
    expect("web", "A", "192.0.2.1", "192.0.2.2")
    expect("one.web", "A", "192.0.2.1")
    expect("db", "SRV", "10 100 5432 db.example.test.")
    expect("note", "TXT", '"hello"')
    expect("missing", "A")
    say("A, SRV and TXT records are served")

    survivor = (cluster.leader() + 1) % len(NODES)

    def change_records() -> None:
        publish(survivor, "web/one", host="192.0.2.9")
        removal = pb.DeleteRangeRequest(key=b"/skydns/test/example/web/two")
        cluster.clients[survivor].kv.DeleteRange(removal, timeout=TIMEOUT)
        expect("web", "A", "192.0.2.9")

    cluster.fail_leader(False, change_records)
    say("changes are served while the former leader is down")

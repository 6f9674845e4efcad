"""Writes etcd data, and reads it back, for the fixtures of 0.4.0 and later."""

import base64
import json
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any

from nodes import PATIENCE_S


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd:
    """A client of the JSON gateway."""

    def __init__(self, address: str) -> None:
        self.connection = HTTPConnection(address, timeout=PATIENCE_S)
        self.revisions: list[int] = []

    def post(self, path: str, request: Any) -> Any:
        self.connection.request("POST", f"/v3/{path}", json.dumps(request))
        return json.load(self.connection.getresponse())

    def change(self, path: str, **request: Any) -> Any:
        reply = self.post(path, request)
        if "error" in reply:
            raise SystemExit(f"{path} {request}: {reply}")
        self.revisions.append(int(reply["header"]["revision"]))
        return reply

    def write(self, number: int) -> None:
        """Writes below `number/`, and compacts the history up to one of the first changes."""

        def pair(name: str, value: str) -> dict[str, str]:
            return {"key": encoded(f"{number}/{name}"), "value": encoded(value)}

        for value in "one", "two", "three":
            self.change("kv/put", **pair("plain", value))
        # The store chooses the first id. It keeps the others in another form.
        for chosen in 0, 1000 + number, -number, 2**62 + number:
            lease = self.change("lease/grant", ID=str(chosen), TTL=7200)["ID"]
            self.change("kv/put", **pair(f"leased/{chosen}", "held"), lease=lease)
        revoked = self.change("lease/grant", TTL=7200)["ID"]
        self.change("kv/put", **pair("revoked", "held"), lease=revoked)
        self.change("lease/revoke", ID=revoked)
        puts = [{"request_put": pair(name, "txn")} for name in ("plain", "deleted/a", "deleted/b")]
        self.change("kv/txn", success=puts)
        self.change("kv/deleterange", key=encoded(f"{number}/d"), range_end=encoded(f"{number}/e"))
        self.change("kv/compaction", revision=self.revisions[number])

    def contents(self) -> Iterator[tuple[str, Any, Any]]:
        """Requests that read everything at every revision, each with its path and its reply."""

        def ask(path: str, **request: Any) -> tuple[str, Any, Any]:
            return path, request, self.post(path, request)

        for revision in 0, *self.revisions:
            yield ask("kv/range", key=encoded("\0"), range_end=encoded("\0"), revision=revision)
        yield (leases := ask("lease/leases"))
        for lease in leases[2]["leases"]:
            yield ask("lease/timetolive", ID=lease["ID"], keys=True)

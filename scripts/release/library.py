"""Checks what the library exports, from rustdoc's JSON. Run by scripts/checks/check_api.sh.

usage: library.py check|paths RUSTDOC_JSON
"""

import json
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The programs are crates of their own, so the library must export these.
ENTRY_POINTS = {"cli", "cli::main", "cli::run_if_guard", "kvnode", "kvnode::main"}


def tagged(value: Any) -> tuple[str, Any]:
    """Splits a serialized Rust enum into variant and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def is_hidden(item: Any) -> bool:
    return "doc(hidden)" in str(item["attrs"])


def parts(item: Any) -> tuple[list[int], bool]:
    """The public fields or variants of a type or variant, and whether it has private ones."""
    kind, inner = tagged(item["inner"])
    if kind == "enum":
        return inner["variants"], inner["has_stripped_variants"]
    fields = tagged(inner["kind"])[1] or []
    if isinstance(fields, dict):
        return fields["fields"], fields["has_stripped_fields"]
    return [key for key in fields if key is not None], None in fields


@dataclass
class Export:
    path: str
    # Whether the path leads through a #[doc(hidden)] item.
    hidden: bool
    # None for an item of another crate.
    item: Any


class Library:
    def __init__(self, file: Path) -> None:
        crate = json.loads(file.read_text())
        self.index = {int(key): item for key, item in crate["index"].items()}
        self.by_item: dict[int, list[Export]] = defaultdict(list)
        self.export(crate["root"], "raftkv", False)

        # An item counts once for each of its paths. Its members count under only one of them.
        self.exports: list[Export] = []
        for aliases in self.by_item.values():
            owner = min(aliases, key=lambda it: (it.hidden, len(it.path), it.path))
            self.exports += [*aliases, *self.members(owner)]
        self.exports.sort(key=lambda it: it.path)

    def export(self, key: int, path: str, hidden: bool) -> None:
        item = self.index.get(key)
        hidden |= bool(item) and is_hidden(item)
        self.by_item[key].append(Export(path.removeprefix("raftkv::"), hidden, item))
        if item and "module" in item["inner"]:
            self.export_children(item, path, hidden)

    def export_children(self, module: Any, path: str, hidden: bool) -> None:
        for key in module["inner"]["module"]["items"]:
            child = self.index[key]
            use = child["inner"].get("use")
            if not use:
                self.export(key, f"{path}::{child['name']}", hidden)
            elif use["is_glob"]:
                self.export_children(self.index[use["id"]], path, hidden or is_hidden(child))
            else:
                self.export(use["id"], f"{path}::{use['name']}", hidden or is_hidden(child))

    def members(self, owner: Export) -> Iterator[Export]:
        """Fields, variants, the items of a trait, and those of inherent implementations."""
        if not owner.item:
            return
        kind, inner = tagged(owner.item["inner"])
        groups = [(inner["items"], False)] if kind == "trait" else []
        if kind in ("struct", "enum", "variant"):
            groups.append((parts(owner.item)[0], False))
            for block in (self.index[key] for key in inner.get("impls", [])):
                if not block["inner"]["impl"]["trait"]:
                    groups.append((block["inner"]["impl"]["items"], is_hidden(block)))

        for keys, in_hidden_block in groups:
            for item in (self.index[key] for key in keys):
                hidden = owner.hidden or in_hidden_block or is_hidden(item)
                member = Export(f"{owner.path}::{item['name']}", hidden, item)
                yield member
                yield from self.members(member)

    def supported(self) -> Iterator[Export]:
        """This crate's items that rustdoc shows, each once."""
        seen = set()
        for export in self.exports:
            if export.item and not export.hidden and export.item["id"] not in seen:
                seen.add(export.item["id"])
                yield export


def debug_faults(library: Library, path: str, item: Any) -> Iterator[str]:
    """A supported type has Debug. Only one that shows all its fields may require it of them."""
    kind, inner = tagged(item["inner"])
    if kind not in ("struct", "enum"):
        return
    impls = [library.index[key]["inner"]["impl"] for key in inner["impls"]]
    debug = [it for it in impls if it["trait"] and it["trait"]["path"].split("::")[-1] == "Debug"]
    is_open = kind == "enum" or not (parts(item)[1] or "non_exhaustive" in str(item["attrs"]))
    if not debug:
        yield f"{path} lacks Debug; add one that prints no secret and takes no lock"
    elif not is_open and re.search(r"\bDebug\b", str(debug[0]["generics"])):
        yield f"{path} has Debug only if its parameters do; implement it without that bound"


def faults(library: Library) -> Iterator[str]:
    hidden = {it.path for it in library.exports if it.hidden} - ENTRY_POINTS
    for path in sorted(hidden):
        if path.rpartition("::")[0] not in hidden:
            yield f"{path} is hidden, but exported; make it private, or require `unstable`"

    for export in library.supported():
        yield from debug_faults(library, export.path, export.item)

    # Rustdoc copies a link to a file without a warning, and its pages have no such file.
    for item in library.index.values():
        if item["crate_id"] == 0:
            for target in re.findall(r"\]\(([^):]*(?:/|\.rs|\.md)[^)]*)\)", item["docs"] or ""):
                yield f"{item['span']['filename']} links to the file {target}; link to an item"


def main() -> None:
    action, file = sys.argv[1:]
    library = Library(Path(file))
    paths = {it.path: it.hidden for it in library.exports}
    if action == "paths":
        print("\n".join(path + " (hidden)" * hidden for path, hidden in paths.items()))
        return
    print(f"{len(paths)} public paths, {sum(paths.values())} of them hidden", flush=True)
    if found := list(faults(library)):
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()

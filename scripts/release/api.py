"""Records or checks the interfaces of releases. Run by scripts/checks/check_api.sh.

usage: api.py record|check library RUSTDOC_JSON RELEASE_DIR...
       api.py record|check programs SOURCE_DIR BINARY_DIR RELEASE_DIR...
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import programs
from library import Library, tagged

DEBUG = "core::Debug"


def normalized(line: str) -> str:
    """Sorts trait bounds: their order means nothing, and rustdoc varies it for auto traits."""
    return re.sub(r"[\w:]+( \+ [\w:]+)+", lambda it: " + ".join(sorted(it[0].split(" + "))), line)


def read(file: Path) -> set[str]:
    return set(file.read_text().splitlines()) or sys.exit(f"{file} is empty; restore it from git")


def record(file: Path, present: set[str]) -> None:
    file.write_text("".join(f"{line}\n" for line in sorted(present)))


def check(file: Path, present: set[str]) -> None:
    released, present = set(map(normalized, read(file))), set(map(normalized, present))
    lost, added = sorted(released - present), sorted(present - released)
    for line in lost:
        print(f"released, but changed or gone: {line}")
        for new in added if file.stem == "library" else []:
            if new.split()[0] == line.split()[0]:
                print(f"    new: {new}")
    if lost:
        sys.exit(f"{file}: {len(lost)} breaking changes; keep the released form beside the new one")
    print(f"{file}: all {len(released)} entries hold")


def check_library(crate: Any, files: list[Path]) -> None:
    """Also rejects new hidden paths, which the next release would freeze."""
    for file in sorted(files, key=lambda it: [*map(int, it.parent.name.split("."))]):
        library = Library(crate, read(file))
        check(file, set(library.facts()))
    # The newest release has the paths of all earlier ones.
    new = sorted(library.hidden - {line.split()[0] for line in read(file)})
    for path in new:
        print(f"hidden, but exported: {path}")
    if new:
        sys.exit(f"{len(new)} new hidden paths; make them private, or require the feature unstable")
    print(f"{file}: has all {len(library.hidden)} hidden paths")


def debug_faults(library: Library) -> Iterator[str]:
    """A supported type has Debug. Only one that shows all its fields may require it of them."""
    for name, item in library.supported():
        kind, inner = tagged(item["inner"])
        if kind not in ("struct", "enum"):
            continue

        impls = [library.item(key)["inner"]["impl"] for key in inner["impls"]]
        debug = [one for one in impls if one["trait"] and library.path(one["trait"]) == DEBUG]
        is_open = kind == "enum" or any(
            line.startswith(f"{name} exhaustive ") for line in library.parts(name, item)
        )
        if not debug:
            yield f"{name} lacks Debug; add one that prints no secret and takes no lock"
        elif not is_open and DEBUG in library.generics(debug[0]):
            yield f"{name} has Debug only if its parameters do; implement it without that bound"


def link_faults(library: Library) -> Iterator[str]:
    """Rustdoc copies a link to a file without a warning, and its pages have no such file."""
    for item in library.crate["index"].values():
        if item["crate_id"] == 0:
            for target in re.findall(r"\]\(([^):]*(?:/|\.rs|\.md)[^)]*)\)", item["docs"] or ""):
                yield f"{item['span']['filename']} links to the file {target}; link to an item"


def check_usability(crate: Any) -> None:
    library = Library(crate, set())
    if faults := [*debug_faults(library), *link_faults(library)]:
        sys.exit("\n".join(faults))
    print("every supported type has Debug, and no page links to a file")


def main() -> None:
    action, part, *arguments = sys.argv[1:]
    paths = [*map(Path, arguments)]
    if part == "programs":
        present = set(programs.facts(*paths[:2]))
        for release in paths[2:]:
            (record if action == "record" else check)(release / "programs.txt", present)
        return
    crate = json.loads(paths[0].read_text())
    files = [release / "library.txt" for release in paths[1:]]
    if action == "record":
        record(files[0], set(Library(crate, set()).facts()))
    else:
        check_library(crate, files)
        check_usability(crate)


if __name__ == "__main__":
    main()

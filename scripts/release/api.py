"""Records or checks one list of a release's interface. Run by scripts/check_api.sh.

usage: api.py record|check LIST library RUSTDOC_JSON
       api.py record|check LIST programs SOURCE_DIR BINARY_DIR
"""

import json
import re
import sys
from pathlib import Path

import programs
from library import Library


def normalized(line: str) -> str:
    """Sorts trait bounds: their order means nothing, and rustdoc varies it for auto traits."""
    return re.sub(r"[\w:]+( \+ [\w:]+)+", lambda it: " + ".join(sorted(it[0].split(" + "))), line)


def main() -> None:
    action, file, part, *inputs = sys.argv[1:]
    released = set() if action == "record" else set(Path(file).read_text().splitlines())
    if part == "library":
        present = set(Library(json.loads(Path(inputs[0]).read_text()), released).facts())
    else:
        present = set(programs.facts(*map(Path, inputs)))
    if action == "record":
        Path(file).write_text("".join(f"{line}\n" for line in sorted(present)))
        return
    if not released:
        sys.exit(f"{file} is empty; restore it from git")
    released, present = set(map(normalized, released)), set(map(normalized, present))
    lost, added = sorted(released - present), sorted(present - released)
    for line in lost:
        print(f"released, but changed or gone: {line}")
        for new in added if part == "library" else []:
            if new.split()[0] == line.split()[0]:
                print(f"    new: {new}")
    if lost:
        sys.exit(f"{file}: {len(lost)} breaking changes; keep the released form beside the new one")
    print(f"{file}: all {len(released)} entries hold")


if __name__ == "__main__":
    main()

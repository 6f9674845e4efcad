"""Reads the list of deliberate breaks, whose head describes its format."""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIST = "tests/compat/breaks.txt"
ADVICE = f"keep it working, or add an upgrade step to CHANGELOG.md and a line to {LIST}"


def upgrade_steps(release: str) -> str:
    """The "Upgrading" sections of the versions after `release`, as one line."""
    newer, heading, _ = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {release} ")
    if not heading:
        sys.exit(f"CHANGELOG.md has no heading for {release}")
    sections = re.findall(r"(?ms)^### Upgrading$(.*?)(?=^##|\Z)", newer)
    return " ".join("".join(sections).split())


def deliberate(release: str, *kinds: str) -> set[str]:
    """The entries of these kinds. Exits unless every entry of any kind has its upgrade step."""
    steps = upgrade_steps(release)
    names = set()
    for number, line in enumerate((ROOT / LIST).read_text().splitlines(), 1):
        if not line or line.startswith("#"):
            continue
        entry = re.fullmatch(r"((rust|kvcli|kvnode) .*?) +=> +(\S.*)", line)
        if not entry:
            sys.exit(f"{LIST}:{number}: write rust|kvcli|kvnode WHAT => WORDS OF THE UPGRADE STEP")
        if " ".join(entry[3].split()) not in steps:
            sys.exit(
                f"{LIST}:{number}: no section '### Upgrading' above {release} in CHANGELOG.md"
                f" says '{entry[3]}'"
            )
        if entry[2] in kinds:
            names.add(entry[1])
    return names


def judge(broken: dict[str, str], listed: set[str]) -> None:
    """Exits unless exactly the listed things are broken. `broken` has the reason for each."""
    faults = [f"{name}\n{why}" for name, why in broken.items() if name not in listed]
    if faults:
        faults.append(f"{len(faults)} broken. For each, {ADVICE}")
    for name in sorted(listed - broken.keys()):
        faults.append(f"{LIST}: '{name}' is not broken, or not in the docs; delete its line")
    if faults:
        sys.exit("\n".join(faults))

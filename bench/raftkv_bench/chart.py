"""Draws the headline ratios of a results page. The page is the only source of figures."""

import math
import re
from collections.abc import Iterator
from html import escape

from .report import COLUMNS

# For each peer: a pattern for the case, the column, and the bar's label.
STORE = [
    (r"(.* keys), loaded", "memory_mib", r"memory per node, \1"),
    (r"(.* keys)", "restart_ms", r"restart time, \1"),
]
HEADLINES = {
    "etcd": [
        (r"(put|get|transaction), 64 clients", "throughput", r"\1s/s, 64 clients at the leader"),
        (r"(put|get), 64 clients at all nodes", "throughput", r"\1s/s, 64 clients at all nodes"),
        (r"put, 1 client", "throughput", "puts/s, 1 client"),
        (r"watch, 1,000 watchers.*", "throughput", "events/s, 1,000 watchers"),
        (r"frozen leader, default timeouts", "gap_ms", "pause after a lost machine, defaults"),
        *STORE,
    ],
    "Redis": [
        (r"([SG]ET), (1 connection|64 connections.*)", "throughput", r"\1s/s, \2"),
        (r"SET, 64 connections", "leader_cpu_us", "leader's CPU time per SET"),
        *STORE,
    ],
}
TITLES = {"etcd": "Against three nodes of etcd", "Redis": "Against one Redis that syncs each write"}
WIDTH, LEFT, RIGHT, LINE = 760, 360, 700, 22


def ratios(page: str) -> Iterator[tuple[str, str, str, float]]:
    """Yields the case, the peer, the compared column, and the ratio that the page gives."""
    for table in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE):
        head, _, *rows = ([c.strip() for c in line.split("|")[1:-1]] for line in table.splitlines())
        if head[3:4] == ["raftkv ÷ this"]:
            for case, system, _, ratio, *_ in rows:
                if ratio:
                    yield case, system, head[2], float(ratio.split()[0])


def bars(page: str, peer: str) -> Iterator[tuple[str, float]]:
    """Yields labels, each with a factor that is above 1 where raftkv is better."""
    for pattern, column, label in HEADLINES[peer]:
        for case, system, title, ratio in ratios(page):
            found = re.fullmatch(pattern, case)
            if found and ratio and (system, title) == (peer, COLUMNS[column]):
                yield found.expand(label), ratio if column == "throughput" else 1 / ratio


def text(x: float, y: float, words: str, anchor: str = "start", weight: str = "normal") -> str:
    style = f'text-anchor="{anchor}" font-weight="{weight}"'
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(words)}</text>'


def draw(page: str) -> str | None:
    """Returns an SVG image, or None if the page has no headline."""
    groups = {peer: found for peer in HEADLINES if (found := dict(bars(page, peer)))}
    if not groups:
        return None
    logs = [math.log2(factor) for group in groups.values() for factor in group.values()]
    low, high = min(-1, *logs), max(1, *logs)
    scale = (RIGHT - LEFT) / (high - low)
    axis, y = LEFT - low * scale, 28
    parts = [text(axis - 8, y, "← raftkv is worse", "end"), text(axis + 8, y, "raftkv is better →")]
    for peer, group in groups.items():
        y += LINE + 8
        parts.append(text(16, y, TITLES[peer], weight="bold"))
        for label, factor in group.items():
            y += LINE
            tip, better = axis + math.log2(factor) * scale, factor >= 1
            box = f'x="{min(axis, tip):.1f}" y="{y - 12}" width="{abs(tip - axis):.1f}" height="15"'
            times = f"{max(factor, 1 / factor):.1f}×"
            parts += [
                text(16, y, label),
                f'<rect {box} fill="{"#0072b2" if better else "#d55e00"}"/>',
                text(tip + 6, y, times) if better else text(tip - 6, y, times, "end"),
            ]
    note = "Three raftkv nodes. Servers and load share one machine. Median ratios, log scale."
    size = f'width="{WIDTH}" height="{y + 52}"'
    font = 'font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {y + 52}" {font}>',
        "<title>raftkv against etcd and Redis</title>",
        # An image cannot see the colour of its page, so it brings its own background.
        f'<rect {size} rx="8" fill="#f6f8fa"/>',
        *parts,
        f'<path d="M{axis:.1f} 14V{y + 10}" stroke="#59636e"/>',
        text(16, y + 36, note),
        "</svg>\n",
    ]
    return "\n".join(lines)

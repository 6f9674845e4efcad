"""Generates an application's writes from the templates that the other Redis tests use."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from redis_client import Client, ReplyError

TESTS = Path(__file__).parents[2]
FILES = ["redis/collections.txt", "upgrade/logs/generator/commands.txt", "redis/moves/commands.txt"]
KEYS = {"a", "b", "c", "string", "missing", "distances"}
ESCAPES = {"''": "", "\\s": " ", "\\n": "\n", "\\0": "\0", "\\1": "\1"}
# Scenarios send these themselves, because they erase the effects of all other commands.
FLUSHES = {"flushall", "flushdb"}
SCRIPT = "return redis.pcall(unpack(ARGV))"


@dataclass(frozen=True)
class Template:
    line: str
    group: str
    # The commands that create its keys.
    fill: tuple[str, ...]

    def names(self) -> set[str]:
        """The names that the command table may have for it."""
        words = self.line.lower().split()
        return {words[0], "|".join(words[:2])}

    def may_diverge(self) -> bool:
        """Whether Redis's own replicas can get another result.

        SORT leaves ties in a set's order. A lagging replica of Redis 8 deletes a field whose short
        TTL has passed, although the next command extends it.
        """
        has_short_field_ttls = self.group in ("field expiry", "conditions and field access")
        return has_short_field_ttls or self.line.startswith("SORT a BY")


def read_templates() -> tuple[dict[str, list[str]], list[Template]]:
    choices = {}
    templates = []
    for line in "\n".join((TESTS / file).read_text() for file in FILES).splitlines():
        if not line or line.startswith("#"):
            continue
        if ": " in line:
            name, words = line.split(": ")
            choices[f"<{name}>"] = words.split()
        elif line.startswith("["):
            group = line.strip("[]")
            fill = ["SET string 5"]
        else:
            templates.append(Template(line.lstrip("+~!"), group, tuple(fill)))
            if line.startswith("+"):
                fill.append(line[1:])
    return choices, templates


CHOICES, TEMPLATES = read_templates()


class Application:
    """Writes to `primary`. Each template gets its own keys, so that its effect stays visible."""

    def __init__(self, primary: Client, random: Random) -> None:
        self.primary = primary
        self.random = random
        self.commands = set(primary("ACL", "CAT", "write"))
        usable = (self.commands | {"eval", "fcall", "pfcount", "publish"}) - FLUSHES
        known = [it for it in TEMPLATES if it.names() & usable and "BLOCK 0" not in it.line]
        self.templates = [it for it in known if it.group != "optional"]
        self.optional = [it for it in known if it.group == "optional"]
        # The names of the commands that have succeeded.
        self.covered: set[str] = set()
        # The commands that were sent, by the prefix of their keys.
        self.history: dict[str, list[list[str]]] = {}
        self.prepared: list[tuple[str, Template]] = []

    def words(self, line: str, prefix: str) -> Iterator[str]:
        for word in line.split():
            if word == "<payload>":
                yield str(self.primary.pipeline([["DUMP", prefix + "a"]])[0])
                continue
            word = self.random.choice(CHOICES.get(word, [word]))
            for escape, text in ESCAPES.items():
                word = word.replace(escape, text)
            yield prefix + word if word in KEYS else word

    def prepare(self, template: Template) -> str:
        """Creates the template's keys in one hash slot, and returns their prefix."""
        prefix = f"{{{len(self.history)}}}"
        self.history[prefix] = [list(self.words(line, prefix)) for line in template.fill]
        self.primary.pipeline(self.history[prefix])
        self.prepared.append((prefix, template))
        return prefix

    def run(self, prefix: str, template: Template, attempts: int = 8) -> None:
        """Draws arguments until the command succeeds: alone, in a transaction or in a script."""
        for _ in range(attempts):
            words = list(self.words(template.line, prefix))
            script = ["EVAL", SCRIPT, 1, prefix, *words]
            forms = [[["MULTI"], words, ["EXEC"]], [script], [words]]
            # Alone, a blocking command would wait for Redis's next timer.
            form = forms[0] if template.group == "blocking" else self.random.choice(forms)
            reply = self.primary.pipeline(form)[-1]
            if form is forms[0] and isinstance(reply, list):
                [reply] = reply
            if not isinstance(reply, ReplyError):
                self.history[prefix].append(words)
                if reply:
                    self.covered |= template.names()
                    return

    def write(self, count: int = 10) -> None:
        """Runs commands on new keys, and as many on earlier keys."""
        templates = [it for it in self.templates if not it.may_diverge()]
        for template in self.random.choices(templates, k=count):
            self.run(self.prepare(template), template)
            prefix, earlier = self.random.choice(self.prepared)
            # In some groups every command may diverge.
            if related := [it for it in templates if it.group == earlier.group]:
                self.run(prefix, self.random.choice(related))

"""Turns rustdoc's JSON into one line for each fact that a dependent program can rely on.

An addition keeps all lines. A breaking change alters or removes one: an exhaustive type has a line
with all its fields or variants, and a trait has one with all its required items. JSON of an unknown
shape raises an error rather than being skipped.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

# Stable programs cannot name these traits, and they vary between compiler versions.
UNSTABLE = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}


def tagged(value: Any) -> tuple[str, Any]:
    """Splits a serialized Rust enum into variant and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


def is_hidden(item: Any) -> bool:
    return "doc(hidden)" in str(item["attrs"])


class Library:
    def __init__(self, crate: Any, released: set[str]) -> None:
        self.crate = crate
        self.paths: dict[int, list[str]] = defaultdict(list)
        # The paths that lead through a #[doc(hidden)] item. `facts` adds those of members.
        self.hidden: set[str] = set()
        self.export(crate["root"], "raftkv", False)
        # Items are named by a released public path, so moving one or adding an alias is no change.
        known = {line.split()[0] for line in released}
        self.names = {
            key: min(paths, key=lambda path: (path not in known, len(path), path))
            for key, paths in self.paths.items()
        }
        self.hidden_owners = {
            name for key, name in self.names.items() if self.hidden.issuperset(self.paths[key])
        }

    def item(self, key: int) -> Any:
        return self.crate["index"][str(key)]

    def export(self, key: int, path: str, hidden: bool) -> None:
        self.paths[key].append(path)
        if item := self.crate["index"].get(str(key)):
            hidden |= is_hidden(item)
            if "module" in item["inner"]:
                self.export_children(key, "" if key == self.crate["root"] else f"{path}::", hidden)
        if hidden:
            self.hidden.add(path)

    def export_children(self, module: int, prefix: str, hidden: bool) -> None:
        for child in map(self.item, self.item(module)["inner"]["module"]["items"]):
            use = child["inner"].get("use")
            if not use:
                self.export(child["id"], prefix + child["name"], hidden)
            elif use["is_glob"]:
                self.export_children(use["id"], prefix, hidden or is_hidden(child))
            else:
                self.export(use["id"], prefix + use["name"], hidden or is_hidden(child))

    def path(self, path: Any) -> str:
        full = self.crate["paths"].get(str(path["id"]), {"path": path["path"].split("::")})["path"]
        # The private modules of other crates may change; std::io::Error keeps its "io".
        kept = 2 if full[-1] in ("Error", "Result", "Write") else 1
        name = self.names.get(path["id"], "::".join([*full[:-1][:kept], full[-1]]))
        return name + (self.show(path["args"]) if path["args"] else "")

    def join(self, values: Any, separator: str = ", ") -> str:
        return separator.join(map(self.show, values))

    def call(self, inputs: Any, output: Any) -> str:
        return f"({self.join(inputs)})" + (f" -> {self.show(output)}" if output else "")

    def signature(self, function: Any) -> str:
        inputs = function["sig"]["inputs"]
        words = [word for word in ("unsafe", "async") if function["header"][f"is_{word}"]]
        words.append("method" if inputs and inputs[0][0] == "self" else "fn")
        return " ".join(words) + self.call([it for _, it in inputs], function["sig"]["output"])

    def show(self, value: Any) -> str:
        """Formats a type, a bound or generic arguments."""
        kind, it = tagged(value)
        match kind:
            case "generic" | "primitive" | "lifetime" | "outlives" | "param":
                return str(it)
            case "type" | "equality":
                return self.show(it)
            case "const":
                return str(it["expr"])
            case "resolved_path":
                return self.path(it)
            case "tuple":
                return f"({self.join(it)})"
            case "slice":
                return f"[{self.show(it)}]"
            case "array":
                return f"[{self.show(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                words = [it["lifetime"], it["is_mutable"] and "mut", self.show(it["type"])]
                return "&" + " ".join(filter(None, words))
            case "impl_trait" | "constraint":
                return "impl " + self.join(it, " + ")
            case "dyn_trait":
                words = [*(self.path(bound["trait"]) for bound in it["traits"]), it["lifetime"]]
                return "dyn " + " + ".join(filter(None, words))
            case "function_pointer":
                return self.signature(it)
            case "qualified_path":
                return f"{self.show(it['self_type'])}::{it['name']}"
            case "trait_bound":
                return ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
            case "use":
                return f"use<{self.join(it)}>"
            case "parenthesized":
                return self.call(it["inputs"], it["output"])
            case "angle_bracketed":
                bound = [f"{c['name']} = {self.show(c['binding'])}" for c in it["constraints"]]
                return angled([*map(self.show, it["args"]), *bound])
            case "bound_predicate":
                return f"{self.show(it['type'])}: {self.join(it['bounds'], ' + ')}"
            case "lifetime_predicate":
                return f"{it['lifetime']}: {' + '.join(it['outlives'])}"
        raise ValueError(f"unknown rustdoc JSON: {value}")

    def generics(self, owner: Any) -> str:
        parts = []
        for parameter in owner["generics"]["params"]:
            kind, it = tagged(parameter["kind"])
            text = parameter["name"]
            if kind == "const":
                text += f": {self.show(it['type'])}"
            if it.get("bounds"):
                text += f": {self.join(it['bounds'], ' + ')}"
            if kind == "type" and it["default"]:
                text += f" = {self.show(it['default'])}"
            if not it.get("is_synthetic"):
                parts.append(text)
        return angled(parts + sorted(map(self.show, owner["generics"]["where_predicates"])))

    def facts(self) -> Iterator[str]:
        for key, name in self.names.items():
            yield from (f"{path} = {name}" for path in self.paths[key] if path != name)
            if str(key) in self.crate["index"]:
                yield from self.describe(name, self.item(key))
            else:
                yield f"{name} from {self.crate['paths'][str(key)]['path'][0]}"

    def supported(self) -> Iterator[tuple[str, Any]]:
        """This crate's items that rustdoc shows under a path, without their members."""
        for key, name in self.names.items():
            if name not in self.hidden_owners and str(key) in self.crate["index"]:
                yield name, self.item(key)

    def describe(self, name: str, item: Any) -> Iterator[str]:
        kind, it = tagged(item["inner"])
        match kind:
            case "module" | "macro":
                yield f"{name} {kind}"
            case "function":
                yield f"{name} {self.signature(it)} {self.generics(it)}".strip()
                if it["header"]["is_const"]:
                    yield f"{name} is const"
            case "struct_field":
                yield f"{name} field {self.show(it)}"
            case "constant" | "assoc_const" | "static":
                yield f"{name} {kind} {self.show(it['type'])}"
            case "type_alias" | "assoc_type":
                meaning = self.show(it["type"]) if it["type"] else self.join(it["bounds"], " + ")
                yield f"{name} type{self.generics(it)} {meaning}".strip()
            case "struct" | "enum":
                yield f"{name} {kind}{self.generics(it)}"
                yield from self.parts(name, item)
                yield from self.impls(name, it["impls"])
            case "variant":
                yield f"{name} variant"
                yield from self.parts(name, item)
            case "trait":
                yield from self.trait(name, it)
            case _:
                raise ValueError(f"unknown kind of item: {kind} {name}")

    def members(self, name: str, keys: Iterable[int], hidden: bool = False) -> Iterator[str]:
        for member in map(self.item, keys):
            path = f"{name}::{member['name']}"
            if hidden or name in self.hidden_owners or is_hidden(member):
                self.hidden.add(path)
                self.hidden_owners.add(path)
            yield from self.describe(path, member)

    def parts(self, name: str, item: Any) -> Iterator[str]:
        """The fields of a struct or variant, or the variants of an enum."""
        kind, it = tagged(item["inner"])
        shape, fields = tagged(it.get("kind", kind))
        if kind == "enum":
            keys, has_private = it["variants"], it["has_stripped_variants"]
        elif isinstance(fields, dict):
            keys, has_private = fields["fields"], fields["has_stripped_fields"]
        else:
            keys = [key for key in fields or [] if key is not None]
            has_private = None in (fields or [])
        yield from self.members(name, keys)
        if not has_private and "non_exhaustive" not in str(item["attrs"]):
            names = ", ".join(self.item(key)["name"] for key in keys)
            yield f"{name} exhaustive {shape} {{{names}}}"

    def trait(self, name: str, it: Any) -> Iterator[str]:
        yield f"{name} trait{self.generics(it)} {self.join(it['bounds'], ' + ')}".strip()
        if it["is_dyn_compatible"]:
            yield f"{name} is dyn compatible"
        default = {"function": "has_body", "assoc_type": "type", "assoc_const": "value"}
        required = []
        for member in map(self.item, it["items"]):
            kind, inner = tagged(member["inner"])
            if not inner[default[kind]]:
                required.append(member["name"])
        yield f"{name} requires {{{', '.join(sorted(required))}}}"
        yield from self.members(name, it["items"])
        yield from self.impls(name, it["implementations"])

    def impls(self, name: str, keys: Iterable[int]) -> Iterator[str]:
        for key in keys:
            it = self.item(key)["inner"]["impl"]
            if it["blanket_impl"] or it["is_negative"]:
                continue
            head, target = f"impl{self.generics(it)}", self.show(it["for"])
            suffix = "" if target == name else f" for {target}"
            if not it["trait"]:
                context = f" in {head}{suffix}" if suffix else ""
                lines = self.members(name, it["items"], is_hidden(self.item(key)))
                yield from (line + context for line in lines)
            elif it["trait"]["path"].split("::")[-1] not in UNSTABLE:
                line = f"{name} {head} {self.path(it['trait'])}{suffix}"
                yield line
                types = [key for key in it["items"] if "assoc_type" in self.item(key)["inner"]]
                yield from self.members(f"{line} with Self", types)

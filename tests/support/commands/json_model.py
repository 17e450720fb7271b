"""A model of the JSON commands on plain Python values, which draws requests and says what they reply.

It shares no code with the server.  Replies are in RESP2, as hiredis parses them; any error is `Exception`.
"""

from __future__ import annotations

import copy
import json
import random
from typing import Any

import pytest

from redraft.commands.json.document import JSON, Document
from redraft.commands.json.paths.values import Work
from redraft.commands.json.pieces import name_of, values_in_pieces
from redraft.storage.engine.value_record import body_of, collection_of

KEYS = ("a", "b", "c")
"""Of three groups."""
NAMES = ("x", "y", "z", "näme", "long_name_of_an_entry", "k0", "k1", "k2")
STRINGS = ("", "s", 'a,"b"\n[{', "\0ü€😀" * 4, "words " * 12, f",{1 << 64},")
Place = tuple[Any, Any]
"""A container, and a name or index in it."""


def use_small_pieces(monkeypatch: pytest.MonkeyPatch, size: int = 24) -> None:
    """Let documents of a few hundred bytes have pieces, and arrays with several levels of pages."""
    for module in ("large_values", "page_tree"):
        monkeypatch.setattr(f"redraft.commands.json.{module}.JSON_PIECE_BYTES", size)
    monkeypatch.setattr("redraft.commands.json.page_tree.JSON_PAGE_CHILDREN_MAX", 3)


def text_of(value: Any) -> bytes:
    """Return compact JSON."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def check_pieces(ctx, key: bytes) -> None:
    """Assert that a document has no piece that its text does not need, and that its values are counted."""
    ctx.slot = -1
    document = Document.find(ctx, key, Work())
    if document is None or document.collection is None:
        return
    document.expand(document.item)
    stored = dict(document.collection.members.range())
    # Joining the text reads pages by name, and entries by range: an object's number is in a reference.
    references = b"\n".join([document.item, *(piece for piece in stored.values() if piece[:1] != b"P")])
    objects = [name_of(int(each[1:], 16)) for each in references.split(b"\0")[1::2] if each[:1] == b"o"]
    assert {name[: name.index(b":") + 1] for name in stored} == {*document.pieces.stored, *objects}
    assert len(objects) == len(set(objects))
    header, extra = collection_of(body_of(ctx.keyspace.engine.get(ctx.slot_of(key), key)))
    assert (header.letter, header.size) == (JSON, len(stored))
    assert header.bytes == sum(len(name) + len(piece) for name, piece in stored.items())
    assert int.from_bytes(extra[8:16]) == values_in_pieces(stored.values())


def _children(value: Any) -> list[Place]:
    keys = value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ()
    return [(value, key) for key in keys]


def _named_below(value: Any, name: str) -> list[Place]:
    found = [(value, name)] if isinstance(value, dict) and name in value else []
    return found + [each for parent, key in _children(value) for each in _named_below(parent[key], name)]


def _is_inside(container: Any, value: Any) -> bool:
    return value is container or any(_is_inside(container, parent[key]) for parent, key in _children(value))


def _outermost(places: list[Place]) -> list[Place]:
    return [each for each in places if not any(_is_inside(each[0], parent[key]) for parent, key in places)]


def _merged(target: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    target = target if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            target.pop(name, None)
        else:
            target[name] = _merged(target.get(name), value)
    return target


class Model:
    """`step` draws a request, executes it, and returns its words and its reply."""

    def __init__(self, seed: int) -> None:
        self.documents: dict[str, Any] = {}
        self._rng = random.Random(seed)

    def step(self) -> tuple[list[bytes], Any]:
        """See the class."""
        rng = self._rng
        key = rng.choice(KEYS)
        if key not in self.documents or rng.random() < 0.02:
            self.documents[key] = {"x": self._array(3), "y": self._value(3), "z": self._value(2)}
            words, reply = ["JSON.SET", key, "$", text_of(self.documents[key])], b"OK"
        elif rng.random() < 0.1:
            words, reply = self._on_several_keys(key)
        else:
            name, kind = rng.choice(list(_WANTED.items()))
            path, places = self._path(key, kind)
            more, reply = getattr(self, f"_{name}")(places)
            words = ["JSON.SET", key, path + more.pop(0)] if name == "add" else [f"JSON.{name}", key, path]
            words += more
            if name == "del" and reply and self.documents.get(key) in ([], {}):
                del self.documents[key]
        return [each if isinstance(each, bytes) else str(each).encode() for each in words], reply

    def _on_several_keys(self, key: str) -> tuple[list[Any], Any]:
        other, action = self._rng.choice([each for each in KEYS if each != key]), self._rng.randrange(5)
        if action == 0:
            texts = [text_of(self.documents[each]) if each in self.documents else None for each in KEYS]
            return ["JSON.MGET", *KEYS, "."], texts
        if action == 1:
            self.documents[other] = copy.deepcopy(self.documents[key])
            return ["COPY", key, other, "REPLACE"], 1
        if action == 2:
            self.documents[other] = self.documents.pop(key)
            return ["RENAME", key, other], b"OK"
        (path, places), value = self._path(key, object, is_static=True), self._value(3)
        if action == 3:  # it fails after two writes
            return ["JSON.MSET", key, path, text_of(value), other, "$", "[]", key, "$", "{"], Exception
        self.documents[other] = value
        return ["JSON.MSET", other, "$", text_of(value), key, path, *self._set(places)[0]], b"OK"

    # ---- values and paths ----

    def _value(self, depth: int) -> Any:
        rng = self._rng
        kind = rng.randrange(8 if depth else 5)
        if kind == 5:
            return self._array(depth)
        if kind > 5:
            return {
                name: self._value(depth - 1) for name in rng.sample(NAMES, rng.choice((0, 1, 3, 8)) // depth)
            }
        return (None, rng.random() < 0.5, rng.randrange(-5, 99), rng.randrange(9) / 2, rng.choice(STRINGS))[
            kind
        ]

    def _array(self, depth: int) -> list[Any]:
        count = self._rng.choice((0, 1, 3, 9, 40))
        return [self._value(depth - 1 if count < 9 or at == 5 else 0) for at in range(count)]

    def _path(self, key: str, kind: Any, *, is_static: bool = False) -> tuple[str, list[Place]]:
        """Return a path and its matches, of which one is likely to be of a kind."""
        rng = self._rng
        for _ in range(8):
            path, (parent, step) = "$", (self.documents, key)
            while (children := _children(parent[step])) and rng.random() < (0.9 if path == "$" else 0.6):
                parent, step = rng.choice(children)
                path += f"[{step - rng.choice((0, len(parent)))}]" if isinstance(step, int) else f'["{step}"]'
            places, form = [(parent, step)], 9 if is_static or kind is dict else rng.randrange(5)
            if form == 0:
                path, places = f"{path}[*]", _children(parent[step])
            elif form == 1:
                path, places = f"{path}..x", _named_below(parent[step], "x")
            if any(isinstance(parent[step], kind) for parent, step in places):
                break
        return path, places

    # ---- commands: each returns its arguments after the path, and its reply ----

    def _each(self, places: list[Place], kinds: tuple[type, ...], change) -> list[Any]:
        """`change` takes a container and a key.  Inner values come first."""
        return [change(*each) if type(each[0][each[1]]) in kinds else None for each in places[::-1]][::-1]

    def _get(self, places: list[Place]) -> tuple[list[Any], Any]:
        return [], text_of([parent[key] for parent, key in places])

    def _set(self, places: list[Place]) -> tuple[list[Any], Any]:
        value = self._value(2)
        for parent, key in places:
            parent[key] = copy.deepcopy(value)
        return [text_of(value)], b"OK" if places else Exception

    def _add(self, places: list[Place]) -> tuple[list[Any], Any]:
        ((parent, key),), name, value = places, self._rng.choice(NAMES), self._value(2)
        is_new = isinstance(parent[key], dict) and name not in parent[key]
        if is_new:
            parent[key][name] = value
        return [f'["{name}"]', text_of(value), "NX"], b"OK" if is_new else None

    def _merge(self, places: list[Place]) -> tuple[list[Any], Any]:
        patch = {name: self._rng.choice((None, self._value(2))) for name in self._rng.sample(NAMES, 3)}
        for parent, key in places[::-1]:
            parent[key] = _merged(parent[key], patch)
        return [text_of(patch)], b"OK" if places else Exception

    def _del(self, places: list[Place]) -> tuple[list[Any], Any]:
        places = _outermost(places)
        for parent, key in places[::-1]:
            del parent[key]
        return [], len(places)

    def _clear(self, places: list[Place]) -> tuple[list[Any], Any]:
        places = _outermost(
            [(at, key) for at, key in places if type(at[key]) in {dict, list, int, float} and at[key]]
        )
        for parent, key in places:
            parent[key] = type(parent[key])() if isinstance(parent[key], dict | list) else 0
        return [], len(places)

    def _numincrby(self, places: list[Place]) -> tuple[list[Any], Any]:
        amount = self._rng.choice((1, -7, 0.5, 100000))

        def add(parent, key):
            parent[key] += amount
            return parent[key]

        return [amount], text_of(self._each(places, (int, float), add))

    def _toggle(self, places: list[Place]) -> tuple[list[Any], Any]:
        def negate(parent, key):
            parent[key] = not parent[key]
            return int(parent[key])

        return [], self._each(places, (bool,), negate)

    def _strappend(self, places: list[Place]) -> tuple[list[Any], Any]:
        suffix = self._rng.choice(STRINGS)

        def append(parent, key):
            parent[key] += suffix
            return len(parent[key].encode())

        return [text_of(suffix)], self._each(places, (str,), append)

    def _arrappend(self, places: list[Place]) -> tuple[list[Any], Any]:
        values = [self._value(1), *self._array(1)]

        def append(parent, key):
            parent[key] += copy.deepcopy(values)
            return len(parent[key])

        return list(map(text_of, values)), self._each(places, (list,), append)

    def _arrinsert(self, places: list[Place]) -> tuple[list[Any], Any]:
        sizes = [len(parent[key]) for parent, key in places if isinstance(parent[key], list)]
        values, size = [self._value(2), *self._array(1)], min(sizes, default=0)
        index = self._rng.randint(-size, size + 1)

        def insert(parent, key):
            parent[key][index:index] = copy.deepcopy(values)
            return len(parent[key])

        reply = Exception if sizes and index > size else self._each(places, (list,), insert)
        return [index, *map(text_of, values)], reply

    def _arrpop(self, places: list[Place]) -> tuple[list[Any], Any]:
        index = self._rng.choice((0, -1, self._rng.randint(-50, 50)))

        def pop(parent, key):
            array = parent[key]
            return text_of(array.pop(max(-len(array), min(index, len(array) - 1)))) if array else None

        return [index], self._each(places, (list,), pop)

    def _arrtrim(self, places: list[Place]) -> tuple[list[Any], Any]:
        start, stop = self._rng.choice((0, 1, 7, 25, -20)), self._rng.choice((-1, 3, 30, 99))

        def trim(parent, key):
            parent[key][:] = parent[key][start : stop + 1 or None]
            return len(parent[key])

        return [start, stop], self._each(places, (list,), trim)

    def _arrindex(self, places: list[Place]) -> tuple[list[Any], Any]:
        elements = [each for parent, key in places if isinstance(parent[key], list) for each in parent[key]]
        wanted = self._rng.choice([*elements, "absent"])

        def index(parent, key):
            texts = [json.dumps(each, sort_keys=True) for each in (*parent[key], wanted)]
            return at if (at := texts.index(texts[-1])) < len(parent[key]) else -1

        return [text_of(wanted)], self._each(places, (list,), index)

    def _arrlen(self, places: list[Place]) -> tuple[list[Any], Any]:
        return [], self._each(places, (list,), lambda parent, key: len(parent[key]))

    def _objlen(self, places: list[Place]) -> tuple[list[Any], Any]:
        return [], self._each(places, (dict,), lambda parent, key: len(parent[key]))

    def _objkeys(self, places: list[Place]) -> tuple[list[Any], Any]:
        return [], self._each(places, (dict,), lambda parent, key: list(map(str.encode, parent[key])))


_WANTED = {
    "get": object, "set": object, "add": dict, "merge": dict | list, "del": object, "clear": object,
    "numincrby": int | float, "toggle": bool, "strappend": str, "arrappend": list, "arrinsert": list,
    "arrpop": list, "arrtrim": list, "arrindex": list, "arrlen": list, "objlen": dict, "objkeys": dict,
}  # fmt: skip
"""The kind of values that each command should mostly get; `add` is JSON.SET with NX."""

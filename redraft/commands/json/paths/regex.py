"""Matches regular expressions in linear time, while counting the work done.

A pattern is compiled to an NFA (Thompson 1968), from which a DFA is built lazily, so most characters cost one
dict lookup.  Python's `re` is unsuitable because it can take exponential time, and because its character
classes change between releases.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.base.apply_format import (
    REGEX_CHARACTERS_PER_STEP,
    REGEX_CHUNK_CHARACTERS,
    REGEX_PATTERN_STEPS,
    REGEX_TRANSITION_STEPS,
    Format,
)
from redraft.commands.json.paths import characters
from redraft.commands.json.paths.regex_syntax import (
    Alternatives,
    Anchor,
    Expression,
    InvalidPatternError,
    OneOf,
    Repetition,
    parse_pattern,
)
from redraft.commands.json.paths.values import Work

# Anchors distinguish these kinds of character on either side of a position.
_EDGE, _NEWLINE, _WORD, _OTHER = range(4)  # Local
_ACCEPT: Final[Format] = 0
"""The number of both the NFA's accepting instruction and the DFA's accepting state."""
_START: Final[Format] = 1


class _Instruction(NamedTuple):
    test: OneOf | Anchor | None
    targets: list[int]
    """The NFA instructions that all become active if this instruction's test passes."""
    steps: int = 1


def matches(pattern: str, text: str, work: Work, *, whole: bool = False) -> bool:
    """Return whether a pattern matches within `text`, or matches all of it if `whole` is set.

    As in RedisJSON, an invalid pattern matches nothing.
    """
    work.spend_on_string(pattern)
    if (pattern, whole) not in work.regexes:
        work.spend(REGEX_PATTERN_STEPS * (1 + len(pattern)))
        try:
            expression = parse_pattern(pattern)
        except InvalidPatternError:
            expression = Alternatives([])
        if whole:
            expression = Alternatives([[Anchor("A"), expression, Anchor("z")]])
        work.regexes[pattern, whole] = _Automaton(expression, work)
    automaton: _Automaton = work.regexes[pattern, whole]
    return automaton.search(text, work)


class _Automaton:
    def __init__(self, expression: Expression, work: Work) -> None:
        self._program = [_Instruction(None, [])]
        self._entry = self._compile(expression, _ACCEPT, work)
        self._states: list[tuple[tuple[int, ...], int]] = [((_ACCEPT,), _OTHER), ((), _EDGE)]
        """The DFA states, each as its active NFA instructions and the kind of the preceding character."""
        self._numbers = {state: number for number, state in enumerate(self._states)}
        self._transitions: list[dict[str, int]] = [{}, {}]

    def search(self, text: str, work: Work) -> bool:
        transitions, state = self._transitions, _START
        for start in range(0, len(text), REGEX_CHUNK_CHARACTERS):
            chunk = text[start : start + REGEX_CHUNK_CHARACTERS]
            work.spend(3 + len(chunk) // REGEX_CHARACTERS_PER_STEP)
            for character in chunk:
                state = transitions[state].get(character) or self._follow(state, character, work)
                if state == _ACCEPT:
                    return True
        return self._follow(state, "", work) == _ACCEPT

    def _add(self, test: OneOf | Anchor | None, *targets: int) -> int:
        steps = test.characters.steps() if isinstance(test, OneOf) else 1 + len(targets) // 4
        self._program.append(_Instruction(test, list(targets), steps))
        return len(self._program) - 1

    def _compile(self, expression: Expression, then: int, work: Work) -> int:
        """Compile an expression to instructions that continue at `then`, and return their entry point."""
        work.spend(8)
        if isinstance(expression, Alternatives):
            work.spend(len(expression.sequences))
            entries = []
            for sequence in expression.sequences:
                entry = then
                for part in reversed(sequence):
                    entry = self._compile(part, entry, work)
                entries.append(entry)
            return self._add(None, *entries)
        if not isinstance(expression, Repetition):
            entry = self._add(expression, then)
            work.spend(self._program[entry].steps)
            return entry
        part, least, most = expression
        entry = then
        if most is None:
            entry = self._add(None, then)
            self._program[entry].targets.append(self._compile(part, entry, work))
        for _ in range(least, most or 0):
            entry = self._add(None, self._compile(part, entry, work), then)
        for _ in range(least):
            entry = self._compile(part, entry, work)
        return entry

    def _follow(self, state: int, character: str, work: Work) -> int:
        """Compute and cache the DFA transition for a character, or for "" at the end of the text."""
        if character not in self._transitions[state]:
            work.spend(REGEX_TRANSITION_STEPS)
            following = self._advance(*self._states[state], character, work)
            if following not in self._numbers:
                self._numbers[following] = len(self._states)
                self._states.append(following)
                self._transitions.append({})
            self._transitions[state][character] = self._numbers[following]
        return self._transitions[state][character]

    def _advance(
        self, reached: tuple[int, ...], before: int, character: str, work: Work
    ) -> tuple[tuple[int, ...], int]:
        after = _kind_of(character)
        variants = character and characters.case_variants(character)
        waiting, seen, following = [*reached, self._entry], set(), set()
        while waiting:
            if (number := waiting.pop()) == _ACCEPT:
                return self._states[_ACCEPT]
            if number in seen:
                continue
            seen.add(number)
            test, targets, steps = self._program[number]
            work.spend(steps)
            if isinstance(test, OneOf):
                if character and test.characters.has_any(variants if test.ignores_case else character):
                    following.add(targets[0])
            elif test is None or _is_anchored(test.letter, before, after):
                waiting += targets
        return self._states[_ACCEPT] if _ACCEPT in following else (tuple(sorted(following)), after)


def _kind_of(character: str) -> int:
    if character in {"", "\n"}:
        return _NEWLINE if character else _EDGE
    return _WORD if characters.WORD.has_any(character) else _OTHER


def _is_anchored(letter: str, before: int, after: int) -> bool:
    if letter in "bB":
        return ((before == _WORD) != (after == _WORD)) == (letter == "b")
    side = before if letter in "A^" else after
    return side == _EDGE or (side == _NEWLINE and letter in "^$")

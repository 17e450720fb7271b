"""Damage to a stopped node's files, which are cut, zeroed, altered, deleted or replaced by older copies."""

from __future__ import annotations

import random

from redraft.simulation.world.disk import SimulatedFileSystem


def damage(files: SimulatedFileSystem, older: SimulatedFileSystem, path: str, rng: random.Random) -> str:
    """Damage a file or its whole directory, and say how.  `older` is an earlier copy of the disk."""
    content = files.content(path) or b""
    used = len(content.rstrip(b"\0"))
    offset = max(used - 1 - rng.randrange(rng.choice((40, 1000, used + 1))), 0)
    match rng.randrange(6):
        case 0:
            files.overwrite(path, content[:offset])
            return f"{path} is cut at offset {offset}"
        case 1:
            files.overwrite(path, content[:offset].ljust(len(content), b"\0"))
            return f"{path} is zeroed from offset {offset}"
        case 2 if content:
            flipped = bytes([content[offset] ^ 1 << rng.randrange(8)])
            files.overwrite(path, content[:offset] + flipped + content[offset + 1 :])
            return f"a bit of {path} flips at offset {offset}"
        case 3:
            files.overwrite(path, older.content(path))
            return f"{path} is replaced by an older copy"
        case 4:
            directory = path.rpartition("/")[0]
            for each in sorted({*files.paths(), *older.paths()}):
                if each.rpartition("/")[0] == directory:
                    files.overwrite(each, older.content(each))
            return f"{directory} is replaced by an older copy"
    files.overwrite(path, None)
    return f"{path} is deleted"

from collections.abc import Callable
from typing import TypeVar

_Batch = TypeVar("_Batch")

def read_batches(make: Callable[..., _Batch], payload: bytes, at: int, end: int, /) -> list[_Batch]:
    """Parse the length-prefixed batches in `payload[at:end]`, raising ValueError if they are malformed.

    `make` is called with the fields of each `redraft.replica.request_batch.RequestBatch`.
    """

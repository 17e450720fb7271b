"""A heap whose size a test sets."""


class FakeHeap:
    """Has `free` bytes that it can return."""

    def __init__(self) -> None:
        self.size = self.free = 0

    def resident_bytes(self) -> int:
        return self.size + self.free

    def trim(self) -> None:
        self.free = 0

    def can_allocate(self, _size: int) -> bool:
        return True

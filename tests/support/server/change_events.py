"""Reads a whole change stream."""


def events(call, stream="log"):
    """Wait for a stream, and return each entry's key, or else its event.  `call` sends a command."""
    found = []
    for _, words in call("XRANGE", stream, "-", call("CHANGES", "SYNC", stream)):
        texts = [word.decode() if isinstance(word, bytes) else word for word in words]
        found.append(texts[3] if texts[2] == "key" else texts[1])
    return found

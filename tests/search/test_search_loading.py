"""A node serves its other clients while it loads the libraries of search."""

from __future__ import annotations

from tests.support.server.served_cluster import ServedCluster


def test_only_search_commands_wait_for_the_libraries():
    with ServedCluster() as site:
        is_loaded = False
        site.fronts[1].load_search = lambda: is_loaded
        assert site.client(2).call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC") == "OK"
        clients = [site.client(1), site.client(1)]
        for client in clients:
            client.post("FT.SEARCH", "i", "*", "NOCONTENT")
        site.run(500)
        assert site.client(1).call("HSET", "a", "n", 1) == 1
        is_loaded = True
        assert [client.next() for client in clients] == [[1, "a"]] * 2

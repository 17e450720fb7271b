"""Programs that need search run unchanged on a cluster of three nodes.

They are in the extra `programs`, so a plain `pytest` does not collect this file: name it.  Each test imports
its own program, because the imports are slow and must find telemetry turned off.
"""

import asyncio
import operator
import re
import runpy
import zlib
from pathlib import Path
from typing import Annotated, TypedDict

import pytest

from redraft.testing import Cluster

pytestmark = pytest.mark.xdist_group("search_programs")

DIMENSIONS = 64
PETS = [
    {"text": "cats chase mice", "kind": "cat", "age": 3},
    {"text": "dogs chase cars", "kind": "dog", "age": 5},
    {"text": "old dogs sleep", "kind": "dog", "age": 12},
]


@pytest.fixture(scope="module", autouse=True)
def _without_telemetry():
    with pytest.MonkeyPatch.context() as patch:
        for name in ("LANGSMITH_TRACING", "LANGSMITH_TRACING_V2", "LANGCHAIN_TRACING_V2"):
            patch.setenv(name, "false")
        patch.setenv("HF_HUB_OFFLINE", "1")
        yield


@pytest.fixture(scope="module")
def url():
    with Cluster(settings={"groups": 3}) as cluster:
        yield cluster.nodes[0].url


def embed(text, **_):
    """Count the words by their hashes, so that texts with common words are close."""
    places = [zlib.crc32(word.encode()) % DIMENSIONS for word in text.split()]
    return [float(places.count(place)) for place in range(DIMENSIONS)]


def embed_all(texts):
    return [embed(text) for text in texts]


@pytest.fixture
def embeddings():
    from langchain_core.embeddings import Embeddings

    class WordCounts(Embeddings):
        embed_query = staticmethod(embed)
        embed_documents = staticmethod(embed_all)

    return WordCounts()


@pytest.fixture
def vectorizer():
    from redisvl.utils.vectorize import CustomVectorizer

    return CustomVectorizer(embed)


# ---- LangGraph ----

STORE_INDEX = {"dims": DIMENSIONS, "embed": embed_all, "fields": ["text"]}


class State(TypedDict):
    log: Annotated[list[str], operator.add]


def interrupted_graph(saver):
    from langgraph.graph import START, StateGraph
    from langgraph.types import interrupt

    steps = [("draft", lambda _: {"log": ["draft"]}), ("review", lambda _: {"log": [interrupt("Send?")]})]
    return StateGraph(State).add_sequence(steps).add_edge(START, "draft").compile(saver)


def test_langgraph_loses_no_checkpoint_with_a_killed_leader(tmp_path, capsys):
    """The manual's program prints what the manual shows."""
    page = (Path(__file__).parents[2] / "docs/using/langgraph.md").read_text()
    code, output = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)
    (tmp_path / "demo.py").write_text(code)
    runpy.run_path(tmp_path / "demo.py")
    assert capsys.readouterr().out == output


def test_langgraph_resumes_lists_and_deletes_a_thread(url):
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.types import Command

    thread = {"configurable": {"thread_id": "thread-1"}}
    with RedisSaver.from_conn_string(url) as saver:
        saver.setup()
        graph = interrupted_graph(saver)
        graph.invoke({"log": []}, thread)
        assert graph.get_state(thread).next == ("review",)
        assert graph.invoke(Command(resume="yes"), thread) == {"log": ["draft", "yes"]}
        assert [each.metadata["step"] for each in saver.list(thread)] == [2, 1, 0, -1]
        assert [each.metadata["step"] for each in saver.list(thread, filter={"step": 1})] == [1]
        saver.delete_thread("thread-1")
        assert not list(saver.list(thread))


def test_langgraph_stores_replaces_and_finds_memories(url):
    from langgraph.store.redis import RedisStore

    with RedisStore.from_conn_string(url, index=STORE_INDEX) as store:
        store.setup()
        for pet in PETS:
            store.put(("pets", "ada"), pet["kind"], pet)
        assert store.get(("pets", "ada"), "dog").value == PETS[2]
        assert [each.key for each in store.search(("pets",), query="dogs sleep")] == ["dog", "cat"]
        assert store.list_namespaces(prefix=("pets",)) == [("pets", "ada")]
        store.delete(("pets", "ada"), "dog")
        assert [each.key for each in store.search(("pets", "ada"))] == ["cat"]


def test_langgraph_checkpoints_and_stores_with_asyncio(url):
    from langgraph.checkpoint.redis import AsyncRedisSaver
    from langgraph.store.redis import AsyncRedisStore
    from langgraph.types import Command

    async def run():
        thread = {"configurable": {"thread_id": "thread-2"}}
        async with AsyncRedisSaver.from_conn_string(url) as saver:
            graph = interrupted_graph(saver)
            await graph.ainvoke({"log": []}, thread)
            assert await graph.ainvoke(Command(resume="no"), thread) == {"log": ["draft", "no"]}
            assert [each.metadata["step"] async for each in saver.alist(thread)] == [2, 1, 0, -1]
        async with AsyncRedisStore.from_conn_string(url, index=STORE_INDEX) as store:
            await store.setup()
            for pet in PETS:
                await store.aput(("animals",), pet["kind"], pet)
            assert (await store.aget(("animals",), "dog")).value == PETS[2]
            assert [each.key for each in await store.asearch(("animals",), query="mice")] == ["cat", "dog"]

    asyncio.run(run())


# ---- langchain-redis ----


def test_langchain_finds_similar_texts(url, embeddings):
    from langchain_redis import RedisVectorStore
    from redisvl.query.filter import Num, Tag

    schema = [{"name": "kind", "type": "tag"}, {"name": "age", "type": "numeric"}]
    store = RedisVectorStore(embeddings, index_name="texts", redis_url=url, metadata_schema=schema)
    store.add_texts([pet["text"] for pet in PETS], PETS)
    assert store.similarity_search("chase mice", k=1)[0].page_content == "cats chase mice"
    found = store.similarity_search("chase mice", filter=(Tag("kind") != "cat") & (Num("age") < 12))
    assert [each.page_content for each in found] == ["dogs chase cars"]


def test_langchain_keeps_a_history_for_each_chat(url):
    from langchain_redis import RedisChatMessageHistory

    one, other = (RedisChatMessageHistory(name, redis_url=url) for name in ("chat-1", "chat-2"))
    one.add_user_message("Do cats sleep?")
    one.add_ai_message("All day.")
    other.add_user_message("Hello")
    assert [each.content for each in one.messages] == ["Do cats sleep?", "All day."]
    assert [each["content"] for each in one.search_messages("cats")] == ["Do cats sleep?"]
    one.clear()
    assert (len(one), len(other)) == (0, 1)


def test_langchain_caches_equal_and_similar_prompts(url, embeddings):
    from langchain_core.outputs import Generation
    from langchain_redis import RedisCache, RedisSemanticCache

    similar = RedisSemanticCache(embeddings, redis_url=url)
    for cache, prompt in ((RedisCache(url), "do cats chase mice"), (similar, "cats chase mice")):
        cache.update("do cats chase mice", "model", [Generation(text="yes")])
        assert [each.text for each in cache.lookup(prompt, "model")] == ["yes"]
        assert cache.lookup("old dogs sleep", "model") is None
        cache.clear()
        assert cache.lookup(prompt, "model") is None


# ---- RedisVL ----


@pytest.mark.parametrize("storage", ["hash", "json"])
def test_redisvl_answers_each_kind_of_query(url, vectorizer, storage):
    from redisvl.index import SearchIndex
    from redisvl.query import (
        AggregateHybridQuery,
        CountQuery,
        FilterQuery,
        TextQuery,
        VectorQuery,
        VectorRangeQuery,
    )
    from redisvl.query.filter import Num, Tag, Text

    def ages(query_type, *arguments, **options):
        return [
            int(row["age"]) for row in index.query(query_type(*arguments, return_fields=["age"], **options))
        ]

    fields = [
        {"name": "text", "type": "text"},
        {"name": "kind", "type": "tag"},
        {"name": "age", "type": "numeric", "attrs": {"sortable": True}},
        {"name": "vector", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": "hnsw"}},
    ]
    schema = {"index": {"name": storage, "prefix": storage, "storage_type": storage}, "fields": fields}
    SearchIndex.from_dict(schema, redis_url=url).create()
    index = SearchIndex.from_existing(storage, redis_url=url)
    keys = index.load(
        [pet | {"vector": vectorizer.embed(pet["text"], as_buffer=storage == "hash")} for pet in PETS]
    )
    assert ages(VectorQuery, embed("chase mice"), "vector") == [3, 5, 12]
    assert ages(VectorQuery, embed("chase mice"), "vector", filter_expression=Tag("kind") == "dog") == [5, 12]
    assert ages(VectorRangeQuery, embed("chase mice"), "vector", distance_threshold=0.3) == [3]
    assert ages(FilterQuery, (Text("text") % "mic*") | (Num("age") > 5), sort_by="age") == [3, 12]
    assert ages(TextQuery, "sleeping dog", "text", stopwords=None) == [12, 5]
    assert index.query(CountQuery(Tag("kind") == "dog")) == 2
    assert ages(AggregateHybridQuery, "mice", "text", embed("chase mice"), "vector", stopwords=None) == [
        3,
        5,
        12,
    ]
    index.update_by_filter(Tag("kind") == "dog", {"age": 7}, batch_size=1)
    assert index.query(CountQuery(Num("age") == 7)) == 2
    index.drop_by_filter(Num("age") == 7, batch_size=1)
    assert ages(FilterQuery, "*") == [3]
    index.delete()
    assert not index.exists()
    assert not index.client.exists(*keys)


def test_redisvl_caches_similar_prompts(url, vectorizer):
    from redisvl.extensions.cache.llm import SemanticCache

    cache = SemanticCache("answers", distance_threshold=0.2, ttl=600, vectorizer=vectorizer, redis_url=url)
    cache.store("do cats chase mice", "yes")
    assert [each["response"] for each in cache.check("cats chase mice")] == ["yes"]
    assert not cache.check("old dogs sleep")


def test_redisvl_routes_by_meaning(url, vectorizer):
    from redisvl.extensions.router import Route, SemanticRouter

    routes = [
        Route(name=kind, references=[pet["text"] for pet in PETS if pet["kind"] == kind])
        for kind in ("cat", "dog")
    ]
    router = SemanticRouter("router", routes, vectorizer, redis_url=url)
    assert [router(text).name for text in ("chase mice", "dogs sleep", "weather")] == ["cat", "dog", None]


def test_redisvl_finds_recent_and_relevant_messages(url, vectorizer):
    from redisvl.extensions.message_history import SemanticMessageHistory

    history = SemanticMessageHistory("history", vectorizer=vectorizer, redis_url=url)
    for pet in PETS:
        history.add_message({"role": "user", "content": pet["text"]})
    assert history.get_recent(2, as_text=True) == ["dogs chase cars", "old dogs sleep"]
    assert history.get_relevant("chase mice", as_text=True) == ["cats chase mice"]


# ---- Redis OM ----


@pytest.mark.parametrize("base", ["HashModel", "JsonModel"])
def test_redis_om_finds_models_that_are_older_than_their_index(url, base):
    import redis_om
    from redis_om.model.model import model_registry

    def ages(*conditions):
        return [each.age for each in Pet.find(*conditions).sort_by("age").all()]

    model_registry.clear()  # The migrator would also visit the servers of other tests' models.

    class Pet(getattr(redis_om, base), index=True):
        text: str = redis_om.Field(index=True, full_text_search=True)
        kind: str = redis_om.Field(index=True)
        age: int = redis_om.Field(index=True, sortable=True)

        class Meta:
            database = redis_om.get_redis_connection(url=url)
            global_key_prefix = base

    for pet in PETS:
        Pet(**pet).save()
    redis_om.Migrator().run()
    assert ages(Pet.text % "chasing") == [3, 5]
    assert ages((Pet.kind == "cat") | (Pet.age > 5)) == [3, 12]
    assert ages(~(Pet.kind == "cat") & (Pet.age <= 5)) == [5]
    Pet.find(Pet.kind == "dog").delete()
    assert ages() == [3]

"""Frameworks that store documents and vectors, unchanged from PyPI. Prints what they return.

Usage: frameworks.py PORT. The output must be the same for Ochre and for Redis Stack.
"""

import os
import sys
import zlib
from typing import TypedDict

URL = f"redis://127.0.0.1:{sys.argv[1]}"
os.environ["REDIS_OM_URL"] = URL

BOOKS = [
    ("The sea wolf", "a hard captain hunts seals on the northern sea", "adventure", 1904),
    ("The time machine", "a traveller visits the far future of the earth", "science", 1895),
    ("Moby Dick", "a captain hunts a white whale across the sea", "adventure", 1851),
    ("The war of the worlds", "machines from mars land on the earth", "science", 1898),
]


def embed(text):
    """Counts words by their hash, which is enough to tell these texts apart."""
    vector = [0.0] * 64
    for word in text.lower().split():
        vector[zlib.crc32(word.encode()) % 64] += 1
    return vector


def redisvl():
    from redisvl.index import SearchIndex
    from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, TextQuery, VectorQuery, VectorRangeQuery
    from redisvl.query.filter import Num, Tag, Text
    from redisvl.redis.utils import array_to_buffer

    for storage in ["hash", "json"]:
        vector = {"dims": 64, "distance_metric": "cosine", "algorithm": "hnsw", "datatype": "float32"}
        fields = [
            {"name": "plot", "type": "text"},
            {"name": "genre", "type": "tag"},
            {"name": "year", "type": "numeric", "attrs": {"sortable": True}},
            {"name": "vector", "type": "vector", "attrs": vector},
        ]
        name = f"vl-{storage}"
        schema = {"index": {"name": name, "prefix": name, "storage_type": storage}, "fields": fields}
        index = SearchIndex.from_dict(schema, redis_url=URL)
        index.create(overwrite=True)
        pack = (lambda it: array_to_buffer(it, "float32")) if storage == "hash" else (lambda it: it)
        rows = [{"plot": plot, "genre": genre, "year": year, "vector": pack(embed(plot))} for _, plot, genre, year in BOOKS]
        index.load(rows, id_field="year")
        index = SearchIndex.from_existing(name, redis_url=URL)
        whale, old = embed("captain hunts whale"), Num("year") < 1900
        for query in [
            VectorQuery(whale, "vector", return_fields=["year"], num_results=2),
            VectorQuery(whale, "vector", filter_expression=(Tag("genre") == "science") & old, num_results=1),
            VectorRangeQuery(whale, "vector", distance_threshold=0.6),
            FilterQuery(Text("plot") % "mach*", return_fields=["genre"]),
            FilterQuery(old, sort_by="year", return_fields=["year"]),
            TextQuery("white captain", "plot", stopwords=None, return_fields=["year"]),
            AggregateHybridQuery("captain", "plot", whale, "vector", stopwords=None, return_fields=["year"], num_results=2),
        ]:
            print(type(query).__name__, [(it.get("id"), it.get("year")) for it in index.query(query)])
        print(index.query(CountQuery(old)), index.clear())
        index.delete()


def langchain():
    from langchain_core.embeddings import Embeddings
    from langchain_core.outputs import Generation
    from langchain_redis import RedisChatMessageHistory, RedisSemanticCache, RedisVectorStore
    from redisvl.query.filter import Tag

    class Words(Embeddings):
        def embed_documents(self, texts):
            return [embed(text) for text in texts]

        def embed_query(self, text):
            return embed(text)

    store = RedisVectorStore(Words(), index_name="lc", redis_url=URL, metadata_schema=[{"name": "genre", "type": "tag"}])
    ids = store.add_texts([book[1] for book in BOOKS], [{"genre": book[2]} for book in BOOKS])
    print([(it.page_content, round(score, 4)) for it, score in store.similarity_search_with_score("white whale captain", k=2)])
    print([it.page_content for it in store.similarity_search("mars", k=1, filter=Tag("genre") == "science")])
    print([it.page_content for it in store.max_marginal_relevance_search("captain hunts whale", k=2)])
    print(store.delete(ids[:1]), len(store.similarity_search("sea", k=9)))

    history = RedisChatMessageHistory("session-1", redis_url=URL)
    history.add_user_message("who hunts the whale?")
    history.add_ai_message("the captain")
    print([it.content for it in history.messages], len(history.search_messages("whale")))
    history.clear()

    cache = RedisSemanticCache(Words(), redis_url=URL, distance_threshold=0.3)
    cache.update("who hunts the white whale", "model", [Generation(text="Ahab")])
    print(cache.lookup("who hunts the whale", "model")[0].text, cache.lookup("mars", "model"))


def langgraph():
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.graph import END, START, StateGraph
    from langgraph.store.redis import RedisStore

    class State(TypedDict):
        count: int

    builder = StateGraph(State)
    builder.add_node("double", lambda state: {"count": 2 * state["count"]})
    builder.add_node("add", lambda state: {"count": state["count"] + 1})
    for edge in [(START, "double"), ("double", "add"), ("add", END)]:
        builder.add_edge(*edge)
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        graph, thread = builder.compile(saver, interrupt_before=["add"]), {"configurable": {"thread_id": "a-1"}}
        print(graph.invoke({"count": 3}, thread), graph.invoke(None, thread))
        print([it.values for it in graph.get_state_history(thread)])
        saver.delete_thread("a-1")
        print(list(saver.list(thread)))

    index = {"dims": 64, "embed": lambda texts: [embed(text) for text in texts], "fields": ["plot"]}
    with RedisStore.from_conn_string(URL, index=index) as store:
        store.setup()
        for title, plot, genre, _ in BOOKS:
            store.put(("books", genre), title, {"plot": plot})
        print([it.key for it in store.search(("books",), query="white whale", limit=1)], sorted(store.list_namespaces()))


def redis_om():
    from redis_om import Field, HashModel, JsonModel, SchemaDetector

    class Book(JsonModel, index=True):
        title: str = Field(index=True)
        plot: str = Field(index=True, full_text_search=True)
        genres: list[str] = Field(index=True)
        year: int = Field(index=True, sortable=True)

    class Reader(HashModel, index=True):
        name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)

    SchemaDetector().run()
    for title, plot, genre, year in BOOKS:
        Book(title=title, plot=plot, genres=[genre, "novel"], year=year).save()
    for name, age in [("Ann O'Neil", 30), ("Bo", 41)]:
        Reader(name=name, age=age).save()
    for condition in [Book.year < 1900, Book.plot % "hunting", (Book.genres << ["science"]) & ~(Book.title == "The time machine")]:
        print([it.title for it in Book.find(condition).sort_by("-year").all()])
    print(Reader.find(Reader.name == "Ann O'Neil").first().age, Reader.find(Reader.age > 18).count())
    print(Book.find(Book.year > 1900).delete(), Book.find().count())


for framework in [redisvl, langchain, langgraph, redis_om]:
    print("==", framework.__name__)
    framework()

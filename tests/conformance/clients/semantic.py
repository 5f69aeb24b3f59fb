"""Semantic search over real text: the sentences of Python's own documentation.

Usage: semantic.py PORT... Prints the recall of each server's graph against exact distances, and fails
if the first server's is more than 0.02 below another's.
"""

import pydoc_data.topics
import re
import sys
import time

import numpy
import onnxruntime
import redis
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

# The ONNX form of sentence-transformers/all-MiniLM-L6-v2.
MODEL = "Xenova/all-MiniLM-L6-v2"
QUERIES, NEAREST = 200, 10


def embed(texts):
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    for text in texts:
        ids = numpy.array([[id for id in tokenizer.encode(text).ids if id]])
        inputs = {"input_ids": ids, "attention_mask": ids * 0 + 1, "token_type_ids": ids * 0}
        vector = model.run(None, inputs)[0][0].mean(axis=0)
        yield vector / numpy.linalg.norm(vector)


def recall(port, documents, queries):
    client = redis.Redis(port=port, protocol=2)
    client.execute_command(*"FT.CREATE text PREFIX 1 s: SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE".split())
    for number, vector in enumerate(documents):
        client.hset(f"s:{number}", "v", vector.tobytes())
    # Ochre measures the distance to each vector that is not linked yet, which would flatter it.
    while client.ft("text").info().get("unlinked_vectors", 0):
        time.sleep(0.05)
    found = 0
    for query in queries:
        options = ["PARAMS", 2, "q", query.tobytes(), "NOCONTENT", "DIALECT", 2]
        keys = client.execute_command("FT.SEARCH", "text", f"*=>[KNN {NEAREST} @v $q]", *options)[1:]
        found += len({int(key[2:]) for key in keys} & set(numpy.argsort(-documents @ query)[:NEAREST]))
    return found / NEAREST / len(queries)


text = " ".join(" ".join(pydoc_data.topics.topics.values()).split())
sentences = sorted({it for it in re.split(r"(?<=\.) ", text) if 40 < len(it) < 300})
vectors = numpy.array(list(embed(sentences)), dtype="float32")
is_query = numpy.arange(len(vectors)) % (len(vectors) // QUERIES) == 0
recalls = [recall(int(port), vectors[~is_query], vectors[is_query]) for port in sys.argv[1:]]
print(f"{len(vectors)} sentences, recall:", *(f"{it:.3f}" for it in recalls))
assert recalls[0] >= max(recalls) - 0.02

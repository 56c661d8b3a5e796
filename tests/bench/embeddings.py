"""Makes real embeddings for benchmarks: the definitions of Princeton's WordNet 3.0, by the model all-MiniLM-L6-v2.

It writes them as little-endian floats. The texts are those of Debian's wordnet-base, and the model comes from Hugging Face.
"""

import argparse
import importlib
import random
from pathlib import Path

MODEL = "Xenova/all-MiniLM-L6-v2"
WORDNET = Path("/usr/share/wordnet")
BATCH = 128


def definitions() -> list[str]:
    """Returns the distinct definitions, in a random order that is the same each time."""
    lines = (line for part in WORDNET.glob("data.*") for line in part.read_text().splitlines())
    texts = sorted({line.partition(" | ")[2].partition(";")[0].strip() for line in lines} - {""})
    random.Random(1).shuffle(texts)
    return texts


def embed(texts: list[str]) -> bytes:
    # Only the virtual environment of this script has these packages.
    hub, numpy, onnx, tokenizers = map(importlib.import_module, ["huggingface_hub", "numpy", "onnxruntime", "tokenizers"])
    settings = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json"))
    settings.padding = None
    tokenizer = settings.compile()
    options = onnx.SessionOptions()
    options.add_session_config_entry("session.intra_op.allow_spinning", "0")
    model = onnx.InferenceSession(hub.hf_hub_download(MODEL, "onnx/model.onnx"), options)
    # Texts with the same number of tokens need no padding.
    by_length: dict[int, list[tuple[int, list[int]]]] = {}
    for at, text in enumerate(texts):
        tokens = list(tokenizer.encode(text).ids)
        by_length.setdefault(len(tokens), []).append((at, tokens))
    vectors = [b""] * len(texts)
    for alike in by_length.values():
        for start in range(0, len(alike), BATCH):
            places, batch = zip(*alike[start : start + BATCH], strict=True)
            ids = numpy.array(batch)
            inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            for at, mean in zip(places, model.run(None, inputs)[0].mean(axis=1), strict=True):
                vectors[at] = (mean / numpy.linalg.norm(mean)).astype("<f4").tobytes()
    return b"".join(vectors)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.add_argument("--count", type=int, default=100_500)
    args = parser.parse_args()
    partial = args.file.with_suffix(".partial")
    partial.write_bytes(embed(definitions()[: args.count]))
    partial.rename(args.file)


if __name__ == "__main__":
    main()

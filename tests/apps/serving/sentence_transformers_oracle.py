"""Prints the vectors that sentence-transformers gives. It runs in an environment of its own.

Standard input is a JSON list of [folder, texts, prompt name].
"""

import json
import sys

from sentence_transformers import SentenceTransformer

json.dump(
    [
        SentenceTransformer(folder, device="cpu").encode(texts, prompt_name=prompt).tolist()
        for folder, texts, prompt in json.load(sys.stdin)
    ],
    sys.stdout,
)

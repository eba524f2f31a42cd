"""Writes a scripted language model as a GGUF file, so that real model servers can run it in milliseconds.

It thinks, and then gives the reply that belongs to the newest cue word of its prompt. So a test decides what it says,
while the chat template, the parsers, the stream and the usage are the server's own.

Each piece of a reply is one token, whose embedding selects the next piece. The only attention head finds the newest
cue, which selects the first piece after the thoughts.
"""

import itertools
import math
import re
import struct
from array import array
from pathlib import Path

FRUITS = ["apples", "pears", "plums", "grapes", "lemons", "melons", "peaches"]
THOUGHTS = [
    "<think>",
    *(
        f"\nShelf {n} may have it, but the list is old, so I should not say more than I know about it."
        for n in range(8)
    ),
    "\n</think>",
]
ANNOUNCEMENT = "One moment, I will look."


def call(shelf: int) -> list[str]:
    return [
        f'\n\n<tool_call>\n{{"name": "stock", "arguments": {{"shelf": {shelf}',
        f', "row": {shelf}}}}}\n</tool_call>',
    ]


# What follows the thoughts, by cue.
REPLIES = {
    **{fruit: [f"\n\nThe {fruit} are here,", f" and the {fruit} are fresh."] for fruit in FRUITS},
    "search": call(1),
    "compare": call(2) + call(3),
    "announce": [f"\n\n{ANNOUNCEMENT}", *call(4)],
}

START, END = "<|im_start|>", "<|im_end|>"
# The parts of the model's state: the last piece, the cue that a token is, and the cue that attention has found.
PIECES, IS_CUE, FOUND_CUE, WIDTH = 0, 40, 52, 64
HEAD_WIDTH = 32


def spelled(text: str) -> str:
    """A token as byte-level BPE spells it, with a printable character for each byte."""
    printable = [*range(33, 127), *range(161, 173), *range(174, 256)]
    others = [byte for byte in range(256) if byte not in printable]
    return "".join(chr(byte if byte in printable else 256 + others.index(byte)) for byte in text.encode("latin-1"))


class Matrix:
    def __init__(self, rows: int, columns: int) -> None:
        self.shape = (columns, rows)
        self.values = array("f", bytes(4 * rows * columns))

    def __setitem__(self, at: tuple[int, int], value: float) -> None:
        self.values[at[0] * self.shape[0] + at[1]] = value


def weights(tokens: list[str]) -> dict[str, Matrix]:
    embedding, output = Matrix(len(tokens), WIDTH), Matrix(len(tokens), WIDTH)
    query, key, value = Matrix(WIDTH, WIDTH), Matrix(HEAD_WIDTH, WIDTH), Matrix(HEAD_WIDTH, WIDTH)
    attention = Matrix(WIDTH, WIDTH)
    states = {piece: at for at, piece in enumerate(itertools.chain(THOUGHTS, *REPLIES.values()), PIECES + 1)}
    assert max(states.values()) < IS_CUE
    for at, token in enumerate(tokens):
        embedding[at, states.get(token, PIECES)] = 1
    # The scores are so far apart that no temperature or penalty changes the choice.
    for at, (cue, reply) in enumerate(REPLIES.items()):
        for piece, following in itertools.pairwise(["", *THOUGHTS, *reply, END]):
            output[tokens.index(following), states.get(piece, PIECES)] = 40
        embedding[tokens.index(f" {cue}"), IS_CUE + at] = 1
        value[at, IS_CUE + at] = 1
        attention[FOUND_CUE + at, at] = math.sqrt(2 / WIDTH)
        output[tokens.index(reply[0]), FOUND_CUE + at] = 20
        key[HEAD_WIDTH - 2, IS_CUE + at] = 20
    # The last two dimensions of a head rotate slowest with the position. At this angle, an older cue scores less.
    for state in range(PIECES, IS_CUE):
        query[HEAD_WIDTH - 2, state], query[HEAD_WIDTH - 1, state] = 20, 10
    return {
        "token_embd": embedding,
        "output": output,
        "blk.0.attn_q": query,
        "blk.0.attn_k": key,
        "blk.0.attn_v": value,
        "blk.0.attn_output": attention,
        "blk.0.ffn_gate": Matrix(32, WIDTH),
        "blk.0.ffn_up": Matrix(32, WIDTH),
        "blk.0.ffn_down": Matrix(WIDTH, 32),
    }


def write(path: Path, template: str, text: str) -> None:
    """Each word of `text` becomes one token, so that the model counts about as a real one does."""
    pieces = [*THOUGHTS, *itertools.chain(*REPLIES.values())]
    words = sorted(set(re.findall(r"[A-Za-z]+|\d+", " ".join([text, template, *pieces, *REPLIES]))))
    spaced = [f" {word}" for word in words]
    tokens = list(dict.fromkeys([START, END, *map(chr, range(256)), *words, *spaced, '":', ' "', '",', *pieces]))
    settings = {
        "general.architecture": "llama",
        "general.file_type": 0,
        "llama.context_length": 32_768,
        "llama.embedding_length": WIDTH,
        "llama.block_count": 1,
        "llama.feed_forward_length": 32,
        "llama.attention.head_count": WIDTH // HEAD_WIDTH,
        "llama.attention.head_count_kv": 1,
        "llama.attention.layer_norm_rms_epsilon": 1e-6,
        "llama.rope.dimension_count": HEAD_WIDTH,
        "tokenizer.ggml.model": "gpt2",
        # This pre-tokenizer looks whole words up, so they need no merges.
        "tokenizer.ggml.pre": "llama-bpe",
        "tokenizer.ggml.merges": ['" :'],
        "tokenizer.ggml.tokens": [spelled(token) for token in tokens],
        "tokenizer.ggml.token_type": [3 if token in (START, END) else 1 for token in tokens],
        "tokenizer.ggml.bos_token_id": tokens.index(START),
        "tokenizer.ggml.eos_token_id": tokens.index(END),
        "tokenizer.ggml.add_bos_token": False,
        "tokenizer.chat_template": template,
    }
    tensors = {name: (matrix.shape, matrix.values) for name, matrix in weights(tokens).items()}
    for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"):
        tensors[name] = ((WIDTH,), array("f", [1] * WIDTH))
    head = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(settings))
    for name, setting in settings.items():
        head += encoded(name) + struct.pack("<I", TYPES[type(setting)]) + encoded(setting)
    data = b""
    for name, (shape, values) in tensors.items():
        head += encoded(f"{name}.weight") + struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, 0, len(data))
        data += values.tobytes()
    path.write_bytes(head + bytes(-len(head) % 32) + data)


# GGUF's numbers for the types of settings. Integers are unsigned, except in a list.
TYPES = {int: 4, float: 6, bool: 7, str: 8, list: 9}
SIGNED = 5


def encoded(value: float | str | list[int] | list[str]) -> bytes:
    if isinstance(value, str):
        return struct.pack("<Q", len(value.encode())) + value.encode()
    if isinstance(value, list):
        items = TYPES[str] if isinstance(value[0], str) else SIGNED
        return struct.pack("<IQ", items, len(value)) + b"".join(map(encoded, value))
    return struct.pack({int: "<I", float: "<f", bool: "<?"}[type(value)], value)

"""Gemini's Interactions API without stored state: requests as blocks, and responses as steps.

Written from Google's documentation, the types of its SDKs, recorded calls, and the errors that its users report. Only
text, images, functions and thoughts are known. Anything else is rejected.
"""

import base64
import json
from collections.abc import Iterator
from itertools import groupby

from clouds import GenerateContent, check_references
from prompts import Block, Rejected, Signature
from protocols import SKIP_SIGNATURE, Json, Output, call, only, require, thought_of, tool

MODELS_STEPS = ("thought", "model_output", "function_call")
# The ID of a call that this API has made is the prefix, the ID of its response, `_` and its position.
CALL_PREFIX = "step_"


class Interactions(GenerateContent):
    """The same models are behind `generateContent`, so the limits and the rules for pairing are the same."""

    def blocks(self, request: Json) -> list[Block]:
        only(request, "model", "input", "system_instruction", "tools", "generation_config", "store", "stream")
        # Google would accept such a request, and keep a copy that no erasure reaches.
        require(request.get("store") is False, "The request must say `store: false`.")
        blocks = list[Block]()
        for definition in request.get("tools", []):
            only(definition, "type", "name", "description", "parameters")
            blocks.append(tool(definition))
        if "system_instruction" in request:
            require(isinstance(request["system_instruction"], str), "`system_instruction` must be a string.")
            blocks.append(Block("system", "text", request["system_instruction"]))
        steps = request["input"]
        require(steps[0].get("type") == "user_input", "The first step must be the user's.")
        require(steps[-1].get("type") not in MODELS_STEPS, "The last step must not be the model's.")
        if request["model"].startswith("gemini-2"):
            results = [step["result"] for step in steps if isinstance(step.get("result"), list)]
            is_text = all(part.get("type") == "text" for result in results for part in result)
            require(is_text, "Multimodal function responses are not supported for this model.")
        names = dict[str, str]()
        for is_models, group in groupby(steps, lambda step: step.get("type") in MODELS_STEPS):
            run = list(group)
            own = [block for step in run for block in self.step(step, names)]
            if is_models:
                check_thoughts(run, own)
            blocks += own
        return blocks

    def step(self, step: Json, names: dict[str, str]) -> list[Block]:
        """`names` has the function of each call so far, by its ID."""
        match step.get("type"):
            case "user_input" | "model_output" as kind:
                only(step, "type", "content")
                require(isinstance(step["content"], list) and step["content"], "A step must have a list of content.")
                return [content("user" if kind == "user_input" else "assistant", part) for part in step["content"]]
            case "thought":
                only(step, "type", "signature", "summary")
                return reasoning(step)
            case "function_call":
                only(step, "type", "id", "name", "arguments")
                require(isinstance(step["arguments"], dict), "`arguments` must be an object.")
                names[step["id"]] = step["name"]
                return [call(step["id"], step["name"], step["arguments"])]
            case "function_result":
                only(step, "type", "call_id", "name", "result", "is_error")
                require(step.get("name") == names.get(step["call_id"]), "A result must name the function of its call.")
                result = step["result"]
                if isinstance(result, dict):
                    check_references(result)
                if isinstance(result, list):
                    result = "".join(content("user", part).content for part in result)
                return [Block("user", "result", str(result), step["call_id"])]
        raise Rejected("form", f"The value '{step.get('type')}' is not supported for 'type'.")

    def error(self, rejected: Rejected) -> Json:
        return {"error": {"message": str(rejected), "code": "invalid_request"}}

    def failed_chunks(self, rejected: Rejected, model: str) -> list[Json]:
        return [*opening("rejected", model), {"event_type": "error", **self.error(rejected)}]

    def whole(self, output: Output) -> Json:
        steps = list[Json]()
        if output.signature:
            summary = {"summary": [{"type": "text", "text": output.thought}]} if output.thought else {}
            signature = base64.b64encode(str(output.signature).encode()).decode()
            steps.append({"type": "thought", "signature": signature, **summary})
        if output.text:
            steps.append({"type": "model_output", "content": [{"type": "text", "text": output.text}]})
        for at, (name, input) in enumerate(output.calls):
            id = f"{CALL_PREFIX}{output.id}_{at}"
            steps.append({"type": "function_call", "id": id, "name": name, "arguments": input})
        thought_tokens = output.signature.tokens if output.signature else 0
        usage = {
            "total_input_tokens": output.bill.input,
            "total_cached_tokens": output.bill.cache_read,
            "total_output_tokens": output.tokens - thought_tokens,
            "total_thought_tokens": thought_tokens,
            "total_tokens": output.bill.input + output.tokens,
        }
        status = "requires_action" if output.calls else "completed"
        return head(output.id, output.model) | {"status": status, "steps": steps, "usage": usage}

    def chunks(self, output: Output, request: Json) -> Iterator[Json]:
        whole = self.whole(output)
        yield from opening(output.id, output.model)
        for index, step in enumerate(whole.pop("steps")):
            start: Json = {"type": step["type"]}
            if step["type"] == "function_call":
                start = step | {"arguments": {}}
                arguments = json.dumps(step["arguments"])
                deltas = [{"type": "arguments_delta", "arguments": piece} for piece in (arguments[:5], arguments[5:])]
            elif step["type"] == "model_output":
                deltas = [{"type": "text", "text": piece} for piece in output.pieces]
            else:
                deltas = [{"type": "thought_summary", "content": part} for part in step.get("summary", [])]
                deltas.append({"type": "thought_signature", "signature": step["signature"]})
            yield {"event_type": "step.start", "index": index, "step": start}
            yield from ({"event_type": "step.delta", "index": index, "delta": delta} for delta in deltas)
            yield {"event_type": "step.stop", "index": index}
        yield {"event_type": "interaction.completed", "interaction": whole}


def head(id: str, model: str) -> Json:
    return {"id": f"v1_{id}", "object": "interaction", "model": model}


def opening(id: str, model: str) -> list[Json]:
    return [
        {"event_type": "interaction.created", "interaction": head(id, model) | {"status": "in_progress"}},
        {"event_type": "interaction.status_update", "interaction_id": f"v1_{id}", "status": "in_progress"},
    ]


def content(role: str, part: Json) -> Block:
    require(part.get("type") != "document", f"Unsupported mime_type '{part.get('mime_type')}' in document content.")
    if part.get("type") == "image":
        only(part, "type", "data", "mime_type", "resolution")
        require(part.get("mime_type"), "An image needs its `mime_type`.")
        return Block(role, "image", part["data"])
    only(part, "type", "text", "annotations")
    require(part.get("type") == "text" and part.get("text"), "Missing text in content of type text.")
    return Block(role, "text", part["text"])


def reasoning(thought: Json) -> list[Block]:
    """A thought must come back as it was sent. The placeholder and a signature of `generateContent` have no block."""
    require(signature := thought.get("signature", ""), "A thought needs its signature.")
    if signature == SKIP_SIGNATURE or signature.startswith("gemini"):
        return []
    try:
        block = Block("assistant", "reasoning", base64.b64decode(signature, validate=True).decode())
        tokens = Signature.of(block).tokens
    except (ValueError, Rejected):
        raise Rejected("signature", "Corrupted thought signature.") from None
    if "".join(part["text"] for part in thought.get("summary", [])) != thought_of(tokens):
        raise Rejected("signature", "The summary of a thought has changed.")
    return [block]


def check_thoughts(steps: list[Json], blocks: list[Block]) -> None:
    """A run of the model's steps with a call begins with a thought, and this API's own call follows its own thought."""
    thoughts = set[str]()
    for block in blocks:
        if block.kind == "reasoning":
            thoughts.add(Signature.of(block).id)
        elif block.kind == "call":
            is_own = block.id.startswith(CALL_PREFIX)
            if steps[0]["type"] != "thought" or (is_own and block.id.split("_")[1] not in thoughts):
                raise Rejected("missing thinking", f"The function call {block.id} is missing its thought.")

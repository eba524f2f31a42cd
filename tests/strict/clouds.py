"""Bedrock's Converse and Gemini's `generateContent`, without streams.

Both name the model in their URL, and nest the limit of the output. Here the body has `model` and `max_tokens` instead.
"""

import json
from collections.abc import Iterator
from itertools import pairwise

from prompts import Block, Prompt, Rejected, digest
from protocols import SKIP_SIGNATURE, Json, Messages, Output, call, gemini_signature, only, require, tool


class Converse(Messages):
    """Claude's rules hold on Bedrock too, so a request is read as one of Anthropic's."""

    def blocks(self, request: Json) -> list[Block]:
        messages = request["messages"]
        require(all(a["role"] != b["role"] for a, b in pairwise(messages)), "A conversation must alternate roles.")
        for message in messages:
            only(message, "role", "content")
            require(all(len(block) == 1 for block in message["content"]), "A content block must have one key.")
            kinds = {kind for block in message["content"] for kind in block}
            if "llama" in request["model"]:
                require(kinds == {"toolResult"} or "toolResult" not in kinds, "Text and tool results cannot be mixed.")
                require(not kinds & {"cachePoint", "reasoningContent"}, f"This model doesn't support {kinds}.")
        specs = [each["toolSpec"] for each in request["tools"]]
        translated = {
            "model": request["model"],
            "tools": [spec | {"input_schema": spec["inputSchema"]["json"]} for spec in specs],
            "system": as_anthropic(request.get("system", [])),
            "messages": [message | {"content": as_anthropic(message["content"])} for message in messages],
        }
        return super().blocks(translated)

    def error(self, rejected: Rejected) -> Json:
        return {"message": f"The model returned the following errors: {rejected}"}

    def whole(self, output: Output) -> Json:
        content = list[Json]()
        if output.signature:
            thought = {"text": output.thought, "signature": str(output.signature)}
            content.append({"reasoningContent": {"reasoningText": thought}})
        if output.text:
            content.append({"text": output.text})
        for at, (name, input) in enumerate(output.calls):
            content.append({"toolUse": {"toolUseId": f"tooluse_{output.id}_{at}", "name": name, "input": input}})
        usage = {"inputTokens": output.bill.input, "outputTokens": output.tokens}
        return {"output": {"message": {"role": "assistant", "content": content}}, "usage": usage}


def as_anthropic(blocks: list[Json]) -> list[Json]:
    parts = list[Json]()
    for block in blocks:
        match block:
            case {"cachePoint": point}:
                require(parts, "A cache point must follow a block.")
                parts[-1]["cache_control"] = {"type": "ephemeral", "ttl": point.get("ttl", "5m")}
            case {"reasoningContent": {"reasoningText": thought}}:
                parts.append({"type": "thinking", "thinking": thought["text"], "signature": thought["signature"]})
            case {"toolUse": use}:
                parts.append({"type": "tool_use", "id": use["toolUseId"], "name": use["name"], "input": use["input"]})
            case {"toolResult": result}:
                fields = {"content": as_anthropic(result["content"]), "is_error": result.get("status") == "error"}
                parts.append({"type": "tool_result", "tool_use_id": result["toolUseId"], **fields})
            case _:
                parts.append({"type": next(iter(block)), **block})
    return parts


def check_references(result: Json) -> None:
    """In a result that is an object, Gemini reads `$ref` as the name of a file. No test attaches one."""
    require('"$ref":' not in json.dumps(result), "The referenced name in the response does not match a display_name.")


class GenerateContent:
    """Calls have no IDs, so each is named by its arguments."""

    unanswered = "The number of function response parts must equal that of the function call parts: {}."
    unasked = "A function response turn must come immediately after a function call turn: {}."

    def blocks(self, request: Json) -> list[Block]:
        blocks = [tool(each) for group in request["tools"] for each in group["functionDeclarations"]]
        instruction = request.get("config", {}).get("system_instruction", {"parts": []})
        blocks += [Block("system", "text", part["text"]) for part in instruction["parts"]]
        contents = request["contents"]
        require(contents[0]["role"] == contents[-1]["role"] == "user", "A request begins and ends with the user.")
        is_question = [each["role"] == "user" and not fields(each, "functionResponse") for each in contents]
        turn = max(at for at, is_one in enumerate(is_question) if is_one)
        waiting = list[tuple[str, str]]()
        for at, content in enumerate(contents):
            only(content, "role", "parts")
            require(content["parts"], "contents.parts must not be empty.")
            responses = fields(content, "functionResponse")
            require([each["name"] for each in responses] == [name for name, _ in waiting], self.unanswered.format(at))
            if calls := [part for part in content["parts"] if "functionCall" in part]:
                require(contents[at - 1]["role"] == "user", "A function call must follow the user or a response.")
                require(at < turn or "thoughtSignature" in calls[0], "Function call is missing a thought_signature.")
            blocks += self.parts(content, waiting)
        return blocks

    def parts(self, content: Json, waiting: list[tuple[str, str]]) -> Iterator[Block]:
        """`waiting` has the name and ID of each call without a response."""
        for at, part in enumerate(content["parts"]):
            only(part, "text", "functionCall", "functionResponse", "thoughtSignature")
            signature = part.get("thoughtSignature", SKIP_SIGNATURE)
            require(signature == SKIP_SIGNATURE or signature.startswith("gemini"), "Corrupted thought signature.")
            if function := part.get("functionCall"):
                waiting.append((function["name"], id := digest(json.dumps(content), str(at))))
                yield call(id, function["name"], function["args"])
            elif function := part.get("functionResponse"):
                require(isinstance(function["response"], dict), "A function response must be an object.")
                check_references(function["response"])
                yield Block("user", "result", " ".join(map(str, function["response"].values())), waiting.pop(0)[1])
            else:
                require(part["text"] or "thoughtSignature" in part, "Unable to submit an empty text parameter.")
                yield Block("assistant" if content["role"] == "model" else "user", "text", part["text"])

    def check_size(self, prompt: Prompt, context: int) -> None:
        if prompt.tokens > context:
            sizes = f"({prompt.tokens}) exceeds the maximum number of tokens allowed ({context})"
            raise Rejected("size", f"The input token count {sizes}.")

    def error(self, rejected: Rejected) -> Json:
        return {"error": {"code": rejected.status, "message": str(rejected), "status": "INVALID_ARGUMENT"}}

    def whole(self, output: Output) -> Json:
        parts: list[Json] = [{"text": output.text}] if output.text else []
        parts += [{"functionCall": {"name": name, "args": input}} for name, input in output.calls]
        # The first call is signed, or else the text.
        parts[-len(output.calls) or -1]["thoughtSignature"] = gemini_signature(output)
        usage = {"promptTokenCount": output.bill.input, "candidatesTokenCount": output.tokens}
        return {"candidates": [{"content": {"role": "model", "parts": parts}}], "usageMetadata": usage}

    def chunks(self, output: Output, request: Json) -> Iterator[Json]:
        yield self.whole(output)


def fields(content: Json, name: str) -> list[Json]:
    return [part[name] for part in content["parts"] if name in part]

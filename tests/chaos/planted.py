"""Faults that a proxy between the clients and the nodes plants. They prove that the checks can fail."""

from typing import Any

from cluster import Forward, Response

# Each fault, and a pattern for the violation that must report it.
EXPECTED = {
    "failing-window": "a read has failed: .*/window",
    "stale-window": "its window has version",
    "empty-window": "its window omits",
    "short-listing": "a listing omits it",
    "lost-append": r"is lost|an append got seq|event \d+ (was|is) word",
}


class FaultyProxy:
    def __init__(self, fault: str) -> None:
        self._fault = fault
        self._earlier: dict[str, Response] = {}

    async def __call__(self, method: str, path: str, forward: Forward) -> Response:
        is_append = method == "POST" and path.endswith("/events")
        if self._fault == "lost-append" and is_append and path in self._earlier:
            return _acknowledge_after(self._earlier.pop(path).body)
        response = await forward()
        if not response.is_ok:
            return response
        match self._fault:
            case "failing-window" if path.endswith("/window"):
                return Response(500, {"error": "internal"})
            case "stale-window" if path.endswith("/window"):
                return self._earlier.setdefault(path, response)
            case "empty-window" if path.endswith("/window"):
                response.body["messages"].clear()
            case "short-listing" if path.startswith("/v1/conversations?"):
                del response.body["conversations"][-1:]
            case "lost-append" if is_append and "first_seq" in response.body:
                self._earlier[path] = response
        return response


def _acknowledge_after(previous: dict[str, Any]) -> Response:
    """Invents the response that the next append to the same chat would receive."""
    return Response(201, {"first_seq": previous["last_seq"] + 1})

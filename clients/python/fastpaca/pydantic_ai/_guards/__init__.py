"""Makes the transcript follow an agent's guards, although a run stores its tools' results before they have met these.

The rest of the adapter calls two classes. `Changes` finds what hooks have changed in stored messages. `GuardRunner` has the
points in a run at which texts are tried on the hooks.
"""

from .changes import Changes, HookOutput
from .runner import GuardRunner

__all__ = ["Changes", "GuardRunner", "HookOutput"]

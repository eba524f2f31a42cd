"""Makes the transcript follow an agent's guards, although a run stores its tools' results before they have met these.

The rest of the adapter calls two classes. `Changes` finds what hooks have changed in stored messages. `Screen` has the
points in a run at which texts are tried on the hooks.
"""

from .changes import Changes, Made
from .screen import Screen

__all__ = ["Changes", "Made", "Screen"]

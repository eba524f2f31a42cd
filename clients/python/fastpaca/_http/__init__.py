"""Requests to the server: how they are sent, to which node, for how long they are retried, and for which owner."""

from .._runtime import log
from .errors import Refused, Unreachable
from .outage import ATTEMPTS_MAX
from .transport import Http, Probe, path, patient, present, probe

__all__ = ["ATTEMPTS_MAX", "Http", "Probe", "Refused", "Unreachable", "log", "path", "patient", "present", "probe"]

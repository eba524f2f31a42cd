"""Has a release store chats through each client, and writes its backup, from which `test_chats.py` continues them.

    python tests/strict/record.py TYPESCRIPT

Run it with that release's Python package and server. TYPESCRIPT is a directory with `applications.js`, in which Node
finds that release's package and the SDKs. A chat whose calls the release got rejected is kept as it is.
"""

import subprocess
import sys
from pathlib import Path

from applications import APPLICATIONS, TypeScript
from chats import Chat
from fastpaca import Fastpaca, _server
from prompts import Bill

BACKUP = Path(__file__).with_name("46cd3286.fastpaca")
# The embedded server's own key may not restore a backup.
KEY = "the-key-of-the-tests"
# One chat is cut, and the other is summarised.
SETUPS = {
    "cut": {"context_tokens": 6_000, "recalls": False, "summarises": False},
    "summarised": {"context_tokens": 6_000, "recalls": False},
}


def command(fp: Fastpaca, *arguments: str | Path) -> None:
    environment = {"FASTPACA_URL": fp.url, "FASTPACA_API_KEY": KEY}
    subprocess.run([_server.program(), *arguments], env=environment, check=True)


if __name__ == "__main__":
    TypeScript.directory = Path(sys.argv[1])
    with Fastpaca.embedded(api_key=KEY) as fp:
        for client, start in APPLICATIONS.items():
            for kind, setup in SETUPS.items():
                with Chat(fp, f"{client}-{kind}", "0", start) as chat:
                    chat.change(**setup)
                    while len(chat.calls) < 16 and all(isinstance(call.outcome, Bill) for call in chat.calls):
                        chat.ask()
                    chat.finish_summaries()
                    print(chat.id, len(chat.calls), dict(chat.counts), {fault for fault, _ in chat.faults})
        BACKUP.unlink(missing_ok=True)
        command(fp, "backup", BACKUP)

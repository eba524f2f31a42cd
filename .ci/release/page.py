"""Prints a page of the manual as a registry shows it: `page.py PAGE COMMAND [URL]`.

The section "Install" has only COMMAND. Links lead to the repository's files at URL, and are plain text without one.
"""

import re
import sys
from pathlib import Path
from urllib.parse import urljoin

# Code comes first, because it may look like a link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\[(?P<text>[^\[\]]+)\]\((?P<target>[^():\s]+)\)", re.DOTALL)


def convert(page: str, command: str, url: str = "") -> str:
    def link(found: re.Match[str]) -> str:
        if found["target"] is None:
            return found[0]
        return f"[{found['text']}]({urljoin(f'{url}/{page}', found['target'])})" if url else found["text"]

    before, rest = Path(page).read_text().split("\n## Install\n")
    _, after = rest.split("\n## ", 1)
    return CODE_OR_LINK.sub(link, f"{before}\n## Install\n\n    {command}\n\n## {after}")


if __name__ == "__main__":
    print(convert(*sys.argv[1:]), end="")

"""Filters a package's reference, so that an option or a field is described in one section, and the others link there.

That section is the first TypeScript interface with the description, or else the first function. A method keeps its own
text, because a link to another class's method would show the reader the wrong parameters.

python_reference.py already describes inherited keys once. This filter finds the texts that are merely equal, such as
those of two methods' parameters, and all repetitions in TypeScript.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterator

# A code block, or else one line.
BLOCK = re.compile(r"^```.*?^```\n|[^\n]*\n", re.MULTILINE | re.DOTALL)
OPTION = re.compile(r"(?P<term>- `.*?`\)?): (?P<description>(?!see \[).+)\n")
MEMBER = re.compile(r"^(?P<description>(?:// .*\n)+)(?P<declaration>(?:readonly )?(?P<name>\w+))", re.MULTILINE)
# A description this short is quicker to read than a link is to follow.
SHORT_MAX = 60

# The link to the section that keeps each description.
homes: dict[str, str] = {}


def blocks_of(page: str) -> Iterator[tuple[str, str]]:
    """Yields each block with the link to its section."""
    section = ""
    slugs: Counter[str] = Counter()
    for block in BLOCK.findall(page):
        if title := re.fullmatch(r"#{2,} (.+)\n", block):
            slug = re.sub(r"[^\w -]", "", title[1].lower()).replace(" ", "-")
            # Headings that differ only in case, such as `turn` and `Turn`, get numbered anchors.
            section = f"[{title[1]}](#{slug}{f'-{slugs[slug]}' if slugs[slug] else ''})"
            slugs[slug] += 1
        yield block, section


def other_home(match: re.Match[str], section: str) -> str | None:
    """Returns the link to another section that keeps the description. The first section to ask keeps it."""
    words = " ".join(re.sub(r"(?m)^// ", "", match["description"]).split())
    home = homes.setdefault(words, section)
    return home if home != section and len(words) > SHORT_MAX else None


def link_members(block: str, section: str) -> str:
    """Removes an interface's repeated comments. A code block cannot contain links, so they follow it as a list."""
    linked: dict[str, list[str]] = {}
    for member in MEMBER.finditer(block):
        if home := other_home(member, section):
            linked.setdefault(home, []).append(f"`{member['name']}`")
            block = block.replace(member[0], member["declaration"], 1)
    entries = "".join(f"- {', '.join(names)}: see {home}.\n" for home, names in linked.items())
    return f"{block}\n{entries}" if entries else block


def link_option(block: str, section: str) -> str:
    if (option := OPTION.fullmatch(block)) and (home := other_home(option, section)):
        return f"{option['term']}: see {home}.\n"
    return block


if __name__ == "__main__":
    blocks = [(link_members(block, section), section) for block, section in blocks_of(sys.stdin.read())]
    sys.stdout.writelines(link_option(block, section) for block, section in blocks)

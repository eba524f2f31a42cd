"""Filters a package's reference, so that each description stands in one section, and the others link there.

That section is the first TypeScript interface with the description, or else the first function. A function's text is
linked only if all of it equals that of another function, since a single paragraph needs its context. Fails if a
description still stands twice: reword one of the comments then.

python_reference.py already describes inherited keys once. This filter finds the texts that are merely equal, such as
those of two methods' parameters, and all repetitions in TypeScript.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

# A code block, or else the lines up to an empty one.
BLOCK = re.compile(r"^```(?s:.*?)^```\n|(?:.+\n)+", re.MULTILINE)
OPTION = re.compile(r"^- (?P<term>`.*?`\)?|Shared keys): (?P<description>.+)\n", re.MULTILINE)
OPTIONS = re.compile(f"(?:{OPTION.pattern})+", re.MULTILINE)
MEMBER = re.compile(r"^(?P<description>(?:// .*\n)+)(?P<declaration>(?:readonly )?(?P<name>\w+))", re.MULTILINE)
# A description that only leads to others.
LINK = re.compile(r"(see |Works like |Also exports )?(\[[^]]+\]\(#[^)]+\)(, )?)+\.")


@dataclass
class Section:
    link: str
    heading: str
    blocks: list[str]


# The link to the section that keeps each description.
homes: dict[str, str] = {}


def sections_of(page: str) -> list[Section]:
    sections: list[Section] = []
    slugs: Counter[str] = Counter()
    for block in BLOCK.findall(page):
        if title := re.fullmatch(r"#{2,} (.+)\n", block):
            slug = re.sub(r"[^\w -]", "", title[1].lower()).replace(" ", "-")
            # Headings that differ only in case, such as `turn` and `Turn`, get numbered anchors.
            sections.append(Section(f"[{title[1]}](#{slug}{f'-{slugs[slug]}' if slugs[slug] else ''})", block, []))
            slugs[slug] += 1
        else:
            sections[-1].blocks.append(block)
    return sections


def is_code(block: str) -> bool:
    return block.startswith("```")


def is_paragraph(block: str) -> bool:
    return not is_code(block) and not OPTIONS.fullmatch(block)


def words_of(description: str) -> str:
    return " ".join(re.sub(r"(?m)^// ", "", description).split())


def other_home(description: str, section: Section) -> str | None:
    """Returns the link to another section that keeps the description. The first section to ask keeps it."""
    words = words_of(description)
    home = homes.setdefault(words, section.link)
    return None if home == section.link or LINK.fullmatch(words) else home


def list_of(entries: list[tuple[str, str]]) -> str:
    """Lists terms with their descriptions. Terms with the same description share an entry."""
    terms: dict[str, list[str]] = {}
    for term, description in entries:
        terms.setdefault(description, []).append(term)
    return "".join(f"- {', '.join(names)}: {description}\n" for description, names in terms.items())


def link_members(block: str, section: Section) -> str:
    """Removes an interface's repeated comments. A code block cannot contain links, so they follow it as a list."""
    entries = []
    for member in MEMBER.finditer(block):
        if home := other_home(member["description"], section):
            entries.append((f"`{member['name']}`", f"see {home}."))
            block = block.replace(member[0], member["declaration"], 1)
    return f"{block}\n{list_of(entries)}" if entries else block


def link_options(block: str, section: Section) -> str:
    entries = []
    for term, description in OPTION.findall(block):
        home = other_home(description, section)
        entries.append((term, f"see {home}." if home else description))
    return list_of(entries)


def link_text(section: Section) -> None:
    paragraphs = list(filter(is_paragraph, section.blocks))
    if paragraphs and (home := other_home("".join(paragraphs), section)):
        first = section.blocks.index(paragraphs[0])
        section.blocks = [block for block in section.blocks if block not in paragraphs]
        section.blocks.insert(first, f"Works like {home}.\n")


def descriptions_in(page: str) -> Iterator[str]:
    for section in sections_of(page):
        for block in section.blocks:
            if is_paragraph(block):
                yield block
            else:
                yield from (match["description"] for match in (MEMBER if is_code(block) else OPTION).finditer(block))


def linked(page: str) -> str:
    sections = sections_of(page)
    for section in sections:
        link_text(section)
        section.blocks = [link_members(block, section) if is_code(block) else block for block in section.blocks]
    for section in sections:
        section.blocks = [link_options(each, section) if OPTIONS.fullmatch(each) else each for each in section.blocks]
    return "".join(f"\n{block}" for section in sections for block in [section.heading, *section.blocks])


if __name__ == "__main__":
    reference = linked(sys.stdin.read())
    sys.stdout.write(reference)
    counts = Counter(map(words_of, descriptions_in(reference)))
    if repeated := [words for words, times in counts.items() if times > 1 and not LINK.fullmatch(words)]:
        sys.exit("\n  ".join(["These descriptions stand twice in the reference, so reword them:", *repeated]))

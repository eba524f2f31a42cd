"""Filters a package's reference: an option whose description has appeared before gets a link to the first one."""

import re
import sys
from collections import Counter

OPTION = re.compile(r"(?P<term>- `.*?`\)?): (?P<description>(?!see \[).+)")
# A description this short is quicker to read than a link is to follow.
SHORT_MAX = 60

link = ""
slugs: Counter[str] = Counter()
first_links: dict[str, str] = {}
for line in sys.stdin.read().splitlines():
    if title := re.fullmatch(r"#{2,} (.+)", line):
        slug = re.sub(r"[^\w -]", "", title[1].lower()).replace(" ", "-")
        # Headings that differ only in case, such as `turn` and `Turn`, get numbered anchors.
        link = f"[{title[1]}](#{slug}{f'-{slugs[slug]}' if slugs[slug] else ''})"
        slugs[slug] += 1
    elif (option := OPTION.fullmatch(line)) and len(option["description"]) > SHORT_MAX:
        if first := first_links.get(option["description"]):
            line = f"{option['term']}: see {first}."
        else:
            first_links[option["description"]] = link
    print(line)

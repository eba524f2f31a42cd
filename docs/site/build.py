"""Builds the documentation site in target/site/html with Zensical: `build.py URL`, where the site will be served.

The site has the README and every file that links lead to from there, at the same paths as in the repository. Its
navigation is docs/README.md. A broken link or anchor fails the build.
"""

import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import yaml  # type: ignore[import-untyped, unused-ignore]

ROOT = Path(__file__).resolve().parents[2]
INDEX = ROOT / "docs/README.md"
BUILD = ROOT / "target/site"
PAGES = BUILD / "pages"


def links(page: Path, text: str) -> Iterator[Path]:
    """The files that a text links to. A directory stands for its README."""
    for target in re.findall(r"\]\(([^():#\s]+)[#)]", text):
        path = (page.parent / target).resolve()
        path = path / "README.md" if path.is_dir() else path
        if path.is_file():
            yield path


def convert(text: str) -> str:
    """Adapts GitHub's Markdown to Python-Markdown: indentation in lists, pipes in tables, and links to directories."""
    lines: list[str] = []
    padding = ""
    in_block = False
    fenced = False
    for line in text.splitlines():
        fenced ^= line.startswith("```")
        if fenced:
            padding = ""
            in_block = False
        elif marker := re.match(r"(-|\d+\.) ", line):
            # After an item's second block, the next item needs an empty line.
            if in_block:
                lines.append("")
            padding = " " * (4 - marker.end())
            in_block = False
        elif line.startswith(" "):
            line = padding + line
        elif line:
            padding = ""
            in_block = False
            if line.startswith("|"):
                line = re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), line)
        else:
            in_block = bool(padding)
        lines.append(line)
    return re.sub(r"(\]\([^():#\s]+/)\)", r"\1README.md)", "\n".join(lines) + "\n")


def with_numbered_anchors(text: str) -> str:
    """Gives a repeated heading the anchor that it has on GitHub, such as `turn-1`. Python-Markdown's is `turn_1`."""
    seen: Counter[str] = Counter()

    def anchored(block: re.Match[str]) -> str:
        if block["title"] is None:
            return block[0]
        slug = re.sub(r"[^\w -]", "", block["title"].lower()).replace(" ", "-")
        number = seen[slug]
        seen[slug] += 1
        return f'<a id="{slug}-{number}"></a>\n\n{block[0]}' if number else block[0]

    # Code blocks match too, so that their comments are not taken for headings.
    return re.sub(r"^```(?s:.*?)^```|^#+ (?P<title>.+)", anchored, text, flags=re.MULTILINE)


def stage(source: Path) -> None:
    copy = PAGES / source.relative_to(ROOT)
    if copy.exists():
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, copy)
    if source.suffix == ".md":
        text = source.read_text()
        copy.write_text(with_numbered_anchors(convert(text)))
        for target in links(source, text):
            stage(target)


def sections(text: str, heading: str) -> dict[str, str]:
    """The text below each heading of this level."""
    parts = (part.partition("\n") for part in text.split(f"\n{heading} ")[1:])
    return {title: body for title, _, body in parts}


def pages(text: str) -> list[str]:
    """The pages that a part of the index links to."""
    return [str(page.relative_to(ROOT)) for page in links(INDEX, text)]


def tab(text: str) -> list[object]:
    """The navigation of one section of the index, with a group for each of its subsections."""
    groups = [{title: pages(body)} for title, body in sections(text, "###").items()]
    return [*pages(text.partition("\n### ")[0]), *groups]


def build(url: str) -> int:
    shutil.rmtree(BUILD, ignore_errors=True)
    stage(ROOT / "README.md")
    stage(ROOT / "docs/site/wide.css")
    config = yaml.safe_load(Path(__file__).with_name("zensical.yml").read_text())
    config["site_url"] = url
    home = {"Home": ["README.md", "docs/README.md", "CHANGELOG.md"]}
    index = sections(INDEX.read_text(), "##")
    config["nav"] = [home, *({title: tab(text)} for title, text in index.items())]
    # Only listed pages get a Markdown copy, and the copies link to each other, so list them all.
    listed = {"Overview": ["README.md"]} | {title: pages(text) for title, text in index.items()}
    others = {str(page.relative_to(PAGES)) for page in PAGES.rglob("*.md")}.difference(*listed.values())
    config["plugins"]["llmstxt"]["sections"] = listed | {"Optional": sorted(others)}
    (BUILD / "zensical.yml").write_text(yaml.safe_dump(config, sort_keys=False))
    return subprocess.call([sys.executable, "-m", "zensical", "build", "--strict", "-f", "zensical.yml"], cwd=BUILD)


if __name__ == "__main__":
    sys.exit(build(sys.argv[1]))

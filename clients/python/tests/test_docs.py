"""Runs the `python` blocks of every release's manual, with the providers' SDKs pointed at a scripted model.

The blocks of a page share their variables. A `text` block directly below one is its output, with `...` for gaps.
"""

import inspect
import re
from contextlib import nullcontext
from pathlib import Path

import pytest
from fastpaca import Fastpaca
from manual import manual_model

ROOT = Path(__file__).parents[3]
EXAMPLE = re.compile(r"^```python\n(.*?)^```\n(?:```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)


def pages():
    """The examples of each page by its name. Those of a release are left out if a newer manual has the same."""
    texts = {str(page.relative_to(ROOT)): page.read_text() for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]}
    for manual in sorted(ROOT.glob("tests/released/manual-*.txt"), reverse=True):
        for page in re.split(r"^=== ", manual.read_text(), flags=re.MULTILINE)[1:]:
            texts[f"{manual.stem}/{page.split()[0]}"] = page
    found = {}
    for name, text in texts.items():
        if (examples := EXAMPLE.findall(text)) and examples not in found.values():
            found[name] = examples
    return found


PAGES = pages()


@pytest.fixture
def model(page):
    # Older examples take the first block of a reply for its text.
    with manual_model(thinks=not page.startswith("manual-")) as model:
        yield model


@pytest.fixture
def fastpaca(page, fastpaca):
    """An older page has a server of its own, because today's has just erased conversations with the same IDs."""
    with Fastpaca.embedded() if page.startswith("manual-") else nullcontext(fastpaca) as client:
        yield client


@pytest.mark.parametrize("page", sorted(PAGES))
def test_the_examples_print_what_the_page_shows(page, fastpaca, model, monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    for name, url, key in [
        ("FASTPACA_URL", fastpaca.url, "FASTPACA_API_KEY"),
        ("ANTHROPIC_BASE_URL", model.url, "ANTHROPIC_API_KEY"),
        ("OPENAI_BASE_URL", model.url, "OPENAI_API_KEY"),
    ]:
        monkeypatch.setenv(name, url)
        monkeypatch.setenv(key, fastpaca.key)
    variables = {"__name__": "__main__"}
    for code, shown in PAGES[page]:
        exec(compile(code.replace("http://localhost:4000", fastpaca.url), page, "exec"), variables)
        output = capsys.readouterr().out
        pieces = [re.escape(piece) for line in shown.splitlines() for piece in line.split("...")]
        assert re.search(".*".join(pieces), output, re.DOTALL), f"{code}\nprints\n{output}"
    for name, value in variables.items():
        if name.startswith("test_") and inspect.isfunction(value):
            value(fastpaca)
        elif isinstance(value, Fastpaca):
            value.close()

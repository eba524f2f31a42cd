"""Runs the `python` blocks of the manual, with the providers' SDKs pointed at a scripted model.

The blocks of a page share their variables. A `text` block directly below one is its output, with `...` for gaps.
"""

import inspect
import re
from pathlib import Path

import pytest
from fastpaca import Fastpaca
from manual import manual_model

ROOT = Path(__file__).parents[3]
EXAMPLE = re.compile(r"^```python\n(.*?)^```\n(?:```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
PAGES = [page for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))] if EXAMPLE.search(page.read_text())]


@pytest.fixture(scope="module")
def model():
    with manual_model() as model:
        yield model


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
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
    for code, shown in EXAMPLE.findall(page.read_text().replace("http://localhost:4000", fastpaca.url)):
        exec(compile(code, page, "exec"), variables)
        output = capsys.readouterr().out
        pieces = [re.escape(piece) for line in shown.splitlines() for piece in line.split("...")]
        assert re.search(".*".join(pieces), output, re.DOTALL), f"{code}\nprints\n{output}"
    for name, value in variables.items():
        if name.startswith("test_") and inspect.isfunction(value):
            value(fastpaca)
        elif isinstance(value, Fastpaca):
            value.close()

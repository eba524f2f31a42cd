"""Runs the `python` blocks of a page of the manual, with the providers' SDKs pointed at a scripted model.

The blocks of a page share their variables. A `text` block directly below one is its output, with `...` for gaps.
"""

import inspect
import re
from pathlib import Path

from fastpaca import Fastpaca

ROOT = Path(__file__).parents[3]
EXAMPLE = re.compile(r"^```python\n(.*?)^```\n(?:```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)


def pages():
    """The examples of each page by its name. Those of the last release are left out if they are unchanged."""
    texts = {str(page.relative_to(ROOT)): page.read_text() for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]}
    released = (ROOT / "tests/released/manual.txt").read_text()
    for page in re.split(r"^=== ", released, flags=re.MULTILINE)[1:]:
        texts[f"released/{page.split()[0]}"] = page
    found = {}
    for name, text in texts.items():
        if (examples := EXAMPLE.findall(text)) and examples not in found.values():
            found[name] = examples
    return found


PAGES = pages()


def check_page(page, fastpaca, model, monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    for name, url, key in [
        ("FASTPACA_URL", fastpaca.url, "FASTPACA_API_KEY"),
        ("ANTHROPIC_BASE_URL", model.url, "ANTHROPIC_API_KEY"),
        ("OPENAI_BASE_URL", model.url, "OPENAI_API_KEY"),
        ("GOOGLE_GEMINI_BASE_URL", model.url, "GOOGLE_API_KEY"),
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

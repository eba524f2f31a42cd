"""The `python` examples of the last release's manual, unless today's manual has the same."""

import pytest
from fastpaca import Fastpaca
from manual import manual_model
from manual_examples import PAGES, check_page


@pytest.mark.parametrize("page", sorted(page for page in PAGES if page.startswith("released/")))
def test_the_examples_print_what_the_page_showed(page, monkeypatch, tmp_path, capsys):
    # Each page has a server of its own, because today's manual uses the same IDs.
    with Fastpaca.embedded() as fastpaca, manual_model() as model:
        check_page(page, fastpaca, model, monkeypatch, tmp_path, capsys)

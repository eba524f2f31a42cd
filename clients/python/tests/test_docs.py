"""The `python` examples of today's manual."""

import pytest
from manual import manual_model
from manual_examples import PAGES, check_page


@pytest.mark.parametrize("page", sorted(page for page in PAGES if not page.startswith("released/")))
def test_the_examples_print_what_the_page_shows(page, fastpaca, monkeypatch, tmp_path, capsys):
    with manual_model() as model:
        check_page(page, fastpaca, model, monkeypatch, tmp_path, capsys)

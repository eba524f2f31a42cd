import gc
import shutil
import subprocess
from pathlib import Path

import pytest
from applications import TypeScript

PACKAGE = Path(__file__).parents[2] / "clients/typescript"
# Full collections visit all objects of the frameworks, so they are made rare.
gc.set_threshold(*gc.get_threshold()[:2], 1_000)


@pytest.fixture(scope="session")
def typescript(tmp_path_factory):
    """Builds the package into a project. Node finds the SDKs in the directory above that."""
    outer = tmp_path_factory.mktemp("typescript")
    (outer / "node_modules").symlink_to(PACKAGE / "node_modules")
    TypeScript.directory = project = outer / "project"
    subprocess.run(["tsc", "--project", PACKAGE, "--outDir", project / "node_modules/fastpaca/dist"], check=True)
    shutil.copy(PACKAGE / "package.json", project / "node_modules/fastpaca")
    shutil.copy(Path(__file__).with_name("applications.js"), project)
    (project / "package.json").write_text('{"type": "module"}')

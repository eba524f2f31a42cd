import shutil
import subprocess
from pathlib import Path

import pytest
from applications import TypeScript
from overhead import reduce_overhead

PACKAGE = Path(__file__).parents[2] / "clients/typescript"
reduce_overhead()


@pytest.fixture(scope="session")
def typescript(tmp_path_factory):
    """Builds the package into a project. Node finds the SDKs in the directory above that."""
    outer = tmp_path_factory.mktemp("typescript")
    (outer / "node_modules").symlink_to(PACKAGE / "node_modules")
    TypeScript.directory = project = outer / "project"
    # The linter checks the types.
    subprocess.run(
        ["tsc", "--noCheck", "--project", PACKAGE, "--outDir", project / "node_modules/fastpaca/dist"], check=True
    )
    shutil.copy(PACKAGE / "package.json", project / "node_modules/fastpaca")
    for program in ("applications.js", "worker.js"):
        shutil.copy(Path(__file__).with_name(program), project)
    (project / "package.json").write_text('{"type": "module"}')

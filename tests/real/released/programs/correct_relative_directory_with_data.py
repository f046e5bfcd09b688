"""Has a group beside its module, and another one in its working directory, which it opens by a relative path."""

import os
import runpy
from pathlib import Path

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
module = Path("project/app.py").absolute()
module.parent.mkdir()
module.write_text('import coord\nhere = coord.from_env(data_dir="shared")')
for place in (module.parent, Path.cwd()):
    with coord.open(data_dir=place / "shared") as here:
        here.config["is_project"] = place == module.parent
with runpy.run_path(str(module))["here"] as here:
    print(here.config["is_project"])
    print("exiting")

"""Adds the extension module and the `althing` command to the wheel. One run of cargo builds both.

`cargo xtask` sets these variables, for the tests and for a release:

- `ALTHING_WHEEL_BUILD` replaces the build command.
- `ALTHING_WHEEL_PLATFORM` replaces the platform of the wheel's name.
- `ALTHING_WHEEL_NOTICES` names a file of licences to include.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

BUILD = "cargo build --profile dist --package althing-cli --package althing-python"
MODULE = "althing/_althing.abi3.so"
OLDEST_MACOS = "11.0"


# A subscript would tie the build to one version's number of type parameters.
class Cargo(BuildHookInterface):  # type: ignore[type-arg]
    """The hook that `pyproject.toml` names."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compiles, and lists the results for the wheel."""
        if sysconfig.get_config_var("Py_GIL_DISABLED"):
            sys.exit("free-threaded Python cannot load Althing (use the ordinary build of Python)")
        self._folder = tempfile.TemporaryDirectory()
        module, command = (_stripped(it, self._folder.name) for it in _build(self.root))
        if version == "editable":
            beside_source = Path(self.root, "crates/python/python", MODULE)
            # A running program may have the former file mapped.
            beside_source.unlink(missing_ok=True)
            shutil.copy(module, beside_source)
        else:
            build_data["force_include"][module] = MODULE
        build_data["shared_scripts"][command] = "althing"
        if notices := os.environ.get("ALTHING_WHEEL_NOTICES"):
            build_data["extra_metadata"][notices] = Path(notices).name
        platform = os.environ.get("ALTHING_WHEEL_PLATFORM", _platform())
        build_data["tag"] = f"cp315-abi3-{platform.replace('-', '_').replace('.', '_')}"
        build_data["pure_python"] = False

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Removes the stripped copies."""
        self._folder.cleanup()


def _build(root: str) -> tuple[str, str]:
    """Returns the files of the module and the command."""
    command = os.environ.get("ALTHING_WHEEL_BUILD", BUILD).split()
    for program, source in [(command[0], "Rust from https://rustup.rs"), ("cc", "a C compiler")]:
        if not shutil.which(program):
            sys.exit(f"building Althing needs `{program}` (install {source}, or use a built wheel)")
    command += ["--locked", "--message-format", "json-render-diagnostics"]
    variables = dict(os.environ)
    if sys.platform == "darwin":
        variables["MACOSX_DEPLOYMENT_TARGET"] = OLDEST_MACOS
    ran = subprocess.run(command, cwd=root, env=variables, stdout=subprocess.PIPE, text=True)
    if ran.returncode:
        sys.exit("cargo has failed to build Althing (its errors are above)")
    messages = [json.loads(line) for line in ran.stdout.splitlines() if line.startswith("{")]
    files = {
        (it["target"]["name"], it["target"]["kind"][0]): it["filenames"][0]
        for it in messages
        if it["reason"] == "compiler-artifact" and not it["profile"]["test"]
    }
    return files["_althing", "cdylib"], files["althing", "bin"]


def _platform() -> str:
    if sys.platform == "darwin":
        # Python's own can name two processors, or a minor version that pip does not accept.
        return f"macosx-{OLDEST_MACOS}-{os.uname().machine}"
    return sysconfig.get_platform()


def _stripped(file: str, folder: str) -> str:
    copy = os.path.join(folder, os.path.basename(file))
    # Apple's own `strip` renews the signature. Without `-x`, it refuses a library.
    strip = ["/usr/bin/strip", "-x"] if sys.platform == "darwin" else ["strip"]
    subprocess.run([*strip, "-o", copy, file], check=True)
    return copy

"""Installs the clients of other projects in the folder INTEROP_CLIENTS, where they stay between runs."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from .commands import run
from .parts import Skipped

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("INTEROP_CLIENTS", ROOT / "target/interop-clients")).resolve()


def installed(name: str, files: dict[str, str], *commands: Sequence[str]) -> Path:
    """Writes files and runs commands in a folder of the cache, unless they have succeeded before. Returns the folder."""
    folder = CACHE / name
    folder.mkdir(parents=True, exist_ok=True)
    recipe = repr((files, commands))
    if (folder / "recipe").exists() and (folder / "recipe").read_text() == recipe:
        return folder

    for file, text in files.items():
        (folder / file).write_text(text)
    try:
        for command in commands:
            run(*command, cwd=folder, timeout=1800)
    except (AssertionError, OSError) as error:
        raise Skipped(f"cannot install {name}: {str(error)[-300:]}") from error
    (folder / "recipe").write_text(recipe)
    return folder


def python(*packages: str) -> Path:
    """Returns a Python with these packages. The first one names its folder."""
    commands = [sys.executable, "-m", "venv", "."], ["bin/pip", "install", "--retries", "1", *packages]
    return installed(packages[0].split("=")[0], {}, *commands) / "bin/python"


def jars(name: str, *artifacts: str) -> str:
    """Returns the class path of Maven artifacts, each `GROUP:NAME:VERSION`, with their dependencies."""
    listed = "".join(
        "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>".format(*parts)
        for parts in (artifact.split(":") for artifact in artifacts)
    )
    pom = (
        "<project><modelVersion>4.0.0</modelVersion><groupId>t</groupId><artifactId>t</artifactId>"
        f"<version>1</version><dependencies>{listed}</dependencies></project>"
    )
    folder = installed(name, {"pom.xml": pom}, ["mvn", "-q", "dependency:copy-dependencies", "-DoutputDirectory=lib"])
    return f"{folder}/lib/*"

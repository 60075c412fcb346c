"""Finds, installs and builds what checks need. Names in capitals are variables, and the others are tools."""

import glob
import os
import random
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TextIO

from processes import ROOT, execute

TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
TOOLS = TARGET / "check-tools"
# The limit for one build or installation.
PREPARATION_MINUTES = 120

DEBIAN_PACKAGES = {
    "buildah": "buildah",
    "c++": "g++",
    "cc": "gcc",
    "chromium": "chromium",
    "curl": "curl",
    "dpkg-deb": "dpkg",
    "go": "golang-go",
    "ip": "iproute2",
    "javac": "default-jdk-headless",
    "jq": "jq",
    "kcat": "kcat",
    "mkfs.ext4": "e2fsprogs",
    "mvn": "maven",
    "node": "nodejs",
    "npm": "npm",
    "objdump": "binutils",
    "openssl": "openssl",
    "postgresql": "postgresql",
    "ps": "procps",
    "sqlite3": "sqlite3",
    "strace": "strace",
    "valgrind": "valgrind",
    "venv": "python3-venv",
}
APT = "apt-get --quiet --yes --no-install-recommends"
INSTALLERS = {
    **{tool: f"{APT} update && {APT} install {package}" for tool, package in DEBIAN_PACKAGES.items()},
    "actionlint": 'GOBIN="$TOOLS/bin" go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12',
    "cargo-deny": 'cargo install --locked --root "$TOOLS" cargo-deny@0.22.3',
    "llvm-profdata": "rustup component add llvm-tools",
}
# What only the caller can provide, with the reason to report if it is missing.
CONDITIONS = {
    "cargo": "needs Rust",
    "compiler": "needs a build, but Rust is missing or --no-build is set",
    "internet": "needs --internet",
    "karapace": "needs Karapace: see docs/develop/schemas.md",
    "kubernetes": "needs micromamba or conda, for packaging/helm/install",
    "minio": "needs micromamba or conda, for tests/interop/s3/install",
    "namespaces": "needs network namespaces",
    "root": "needs root",
    "AMQP_INTEROP_RABBITMQ": "needs AMQP_INTEROP_RABBITMQ: the conda prefix of RabbitMQ, as benches/peers installs it",
    "AMQP_INTEROP_SOURCES": "needs AMQP_INTEROP_SOURCES: see tests/interop/amqp/README.md",
    "KAFKA_INTEROP_SOURCES": "needs KAFKA_INTEROP_SOURCES: see tests/interop/kafka/suites.py",
}
# Commands that succeed if a tool exists, for the tools that are no program in PATH.
PROBES = {
    "kubernetes": "packaging/helm/install",
    "llvm-profdata": "packaging/optimise --find-tool",
    "minio": "tests/interop/s3/install",
    "namespaces": "unshare --net --mount true",
    "venv": "python3 -c 'import ensurepip'",
}
REQUIREMENTS = {"PYTHON": "tests/all/requirements.txt", "RECIPES_PYTHON": "packaging/recipes/requirements.txt"}


@dataclass(frozen=True)
class Build:
    command: str
    # Relative to the target folder.
    output: str


BUILDS = {
    "TIDELOG": Build("cargo build --release --locked -p tidelog", "release/tidelog"),
    "PROVE": Build("cargo test --workspace --locked --no-run", "debug/prove"),
    "SIMULATE": Build("cargo build --release --locked -p tidelog-simulation", "release/simulate"),
    "RELEASED": Build("tests/compat/upgrade --build-release", "releases/tidelog"),
    # The last release below cluster version 5.
    "OLDER_RELEASE": Build("tests/compat/upgrade --build-release c2ff6313", "releases/tidelog-c2ff6313"),
    "BENCHES": Build("cargo build --release --locked -p tidelog -p tidelog-benches", "release"),
}
KNOWN = {*INSTALLERS, *CONDITIONS, *REQUIREMENTS, *BUILDS, "RESULTS", "SEED"}


class Missing(Exception):
    """This machine lacks something, so the check is not run."""


class BuildFailed(Exception):
    """A program of the checkout does not build, so the check fails."""


def environment() -> dict[str, str]:
    """Returns the variables of every check. None of them names the caller's cluster or changes a test."""
    inherited = {name: value for name, value in os.environ.items() if "TIDELOG" not in name and not name.startswith("XDG_")}
    clients = {"INTEROP_CLIENTS": str(TARGET / "interop-clients")}
    return clients | inherited | {
        # Tests then fail if they lack a tool. Otherwise they pass, and Cargo hides their message.
        "CI": "true",
        "DEBIAN_FRONTEND": "noninteractive",
        "PATH": f"{os.environ['PATH']}:{TOOLS}/bin",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONUNBUFFERED": "1",
        "TOOLS": str(TOOLS),
    }


@dataclass
class Provider:
    results: Path
    may_build: bool = True
    may_install: bool = False
    has_internet: bool = False
    # The programs that the caller has built, by the names of BUILDS.
    given: dict[str, Path] = field(default_factory=dict)
    # The variables that this run has prepared.
    prepared: dict[str, str] = field(default_factory=dict)

    def provide(self, needs: list[str], log: TextIO) -> dict[str, str]:
        """Returns the environment of a check. Raises Missing or BuildFailed."""
        variables = environment()
        for need in needs:
            if need in INSTALLERS or need in CONDITIONS:
                self.require(need, log)
                continue
            if need not in self.prepared:
                self.prepared[need] = str(self.prepare(need, log))
            variables[need] = self.prepared[need]
            print(f"{need}={variables[need]}", file=log)
            if need in REQUIREMENTS:
                variables["PATH"] = f"{Path(variables[need]).parent}:{variables['PATH']}"
        return variables

    def has(self, tool: str) -> bool:
        if tool in PROBES:
            return subprocess.run(PROBES[tool], shell=True, cwd=ROOT, capture_output=True).returncode == 0
        match tool:
            case "compiler":
                return self.may_build and self.has("cargo")
            case "internet":
                return self.has_internet
            case "root":
                return os.geteuid() == 0
            case "postgresql":
                return self.has("initdb") or bool(glob.glob("/usr/lib/postgresql/*/bin/initdb"))
            case "AMQP_INTEROP_RABBITMQ" | "AMQP_INTEROP_SOURCES" | "KAFKA_INTEROP_SOURCES":
                return tool in os.environ
            case "chromium":
                tool = os.environ.get("CHROMIUM", tool)
        return shutil.which(tool, path=environment()["PATH"]) is not None

    def require(self, tool: str, log: TextIO) -> None:
        if self.has(tool):
            return
        if tool in CONDITIONS:
            raise Missing(CONDITIONS[tool])
        if not self.may_install:
            raise Missing(f"needs {tool}, which --install installs")
        if failure := execute(INSTALLERS[tool], environment(), PREPARATION_MINUTES, log):
            raise Missing(f"cannot install {tool}: {failure}")

    def prepare(self, variable: str, log: TextIO) -> Path | int:
        if variable in REQUIREMENTS:
            return self.python(variable, log)
        if variable in BUILDS:
            return self.program(variable, log)
        if variable == "SEED":
            return random.randrange(10**9)
        assert variable == "RESULTS", variable
        return self.results

    def python(self, variable: str, log: TextIO) -> Path:
        self.require("venv", log)
        folder = TOOLS / variable.lower()
        command = (
            '{ [[ -x $VENV/bin/pip ]] || "$PYTHON" -m venv "$VENV"; } && '
            f'"$VENV/bin/pip" install --quiet --disable-pip-version-check --requirement {REQUIREMENTS[variable]}'
        )
        variables = environment() | {"PYTHON": sys.executable, "VENV": str(folder)}
        if failure := execute(command, variables, PREPARATION_MINUTES, log):
            raise Missing(f"cannot install {REQUIREMENTS[variable]}: {failure}")
        return folder / "bin/python"

    def program(self, variable: str, log: TextIO) -> Path:
        build = BUILDS[variable]
        if variable not in self.given:
            self.require("compiler", log)
            if failure := execute(build.command, environment(), PREPARATION_MINUTES, log):
                raise BuildFailed(f"`{build.command}`: {failure}")
        program = self.given.get(variable, TARGET / build.output)
        if variable != "TIDELOG":
            return program
        # A later build cannot replace the copy, and the recipes find it by its usual name.
        copy = self.results / "bin/tidelog"
        copy.parent.mkdir(exist_ok=True)
        if program != copy:
            shutil.copy(program, copy)
        return copy

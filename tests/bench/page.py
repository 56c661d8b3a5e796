"""Measures the tables and charts of docs/PERFORMANCE.md with one program, and writes them into that page.

The page itself lists the measurements: a block of code with one call of ./run, followed by the tables that it prints.
The soak takes an hour more, and so runs only if --only names it. The page never keeps a table of another program or
machine: a command that has failed or has not run is left without one, which --only then adds.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

from servers import argument_parser

ROOT = Path(__file__).absolute().parents[2]
MEASUREMENT = re.compile(r"^```\n(?P<command>\./run .*)\n```\n(?:\n(?:\|.*\n)+)*", re.MULTILINE)
TABLE_START = re.compile(r"^(?=\|.*\n\|---)", re.MULTILINE)
ORIGIN = re.compile(r"^\*Measured with .*\*$", re.MULTILINE)


def origin(programs: Path) -> str:
    """Returns the line that names the program and the machine."""
    version = subprocess.check_output([programs / "miraft", "--version"], text=True).strip()
    note = programs / "optimisation"
    optimisation = note.read_text().strip() if note.exists() else "not profile-guided"
    processors = Path("/proc/cpuinfo").read_text()
    about = dict(re.findall(r"^(model name|cpu family|model)\s*: (.*)", processors, re.MULTILINE))
    machine = f"{os.cpu_count()} cores of {about.pop('model name', os.uname().machine)}"
    # A virtual machine may give processors of different generations the same name.
    if about:
        machine += f" ({', '.join(map(' '.join, about.items()))})"
    return f"*Measured with {version}, {optimisation}, on {machine}.*"


def tables_in(output: str) -> list[str]:
    """Returns the tables of a command's output. A test runner may print other lines between the rows of one table."""
    rows = "".join(line for line in output.splitlines(keepends=True) if line.startswith("|"))
    return TABLE_START.split(rows)[1:]


def measure(command: str, programs: Path) -> list[str]:
    """Runs a command of the page, and returns its tables, or none if it has failed."""
    print(command, flush=True)
    # No measurement upgrades a cluster, so the slow tier need not build the last release.
    variables = os.environ | dict.fromkeys(("MIRAFT_PROGRAMS", "MIRAFT_EARLIER_PROGRAMS"), str(programs))
    begun = time.monotonic()
    done = subprocess.run(shlex.split(command), cwd=ROOT, env=variables, stdout=subprocess.PIPE, text=True, check=False)
    print(done.stdout, f"It took {time.monotonic() - begun:.0f} s.\n", flush=True)
    return [] if done.returncode else tables_in(done.stdout)


def is_chosen(args: argparse.Namespace, command: str) -> bool:
    return bool(args.only.search(command)) if args.only else " soak" not in command


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", type=re.compile, help="a pattern for the commands; the program must be the page's")
    parser.add_argument("--page", type=Path, default=ROOT / "docs/PERFORMANCE.md")
    args = parser.parse_args()
    page, line = args.page.read_text(), origin(args.bin)
    if args.only and line not in page:
        sys.exit(f"the page is of another program or machine, so leave out --only; this one is: {line}")
    if not any(is_chosen(args, found["command"]) for found in MEASUREMENT.finditer(page)):
        sys.exit(f"{args.page} has no such measurement; --only takes a part of one of its commands")
    failed = []

    def renew(found: re.Match[str]) -> str:
        command, tables = found["command"], []
        if is_chosen(args, command):
            tables = measure(command, args.bin)
            if not tables:
                failed.append(command)
        elif line in page:
            return found[0]
        return "\n".join([f"```\n{command}\n```\n", *tables])

    args.page.write_text(ORIGIN.sub(line, MEASUREMENT.sub(renew, page)))
    if failed:
        sys.exit("\n  ".join(["these have failed or printed no table; see their output above, and use --only:", *failed]))
    print(f"{args.page} has the new tables. Check its sentences and the README's figures against them.")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Builds the manual as a searchable book in OUT_DIR, and prints the path of its first page. Needs mdbook 0.5.

The book has the layout of the repository, so the same relative links work in both. Its order is that of
docs/SUMMARY.md, with the ADRs that docs/adr/README.md lists. A page that neither lists, or a broken link, is an error.
"""

import argparse
import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = ROOT / "docs/SUMMARY.md"
DECISIONS = ROOT / "docs/adr/README.md"
# The file that marks a directory as an earlier book, which may be replaced.
MARKER = ".miraft-book"
# The path in a relative Markdown link, without its anchor.
LINK = re.compile(r"(?<=\]\()[^\s:#)]+(?=[#)])")


def summary() -> str:
    """Returns the table of contents with the ADRs, and with paths from the root of the repository."""

    def from_root(page: Path) -> str:
        return LINK.sub(lambda link: os.path.relpath(page.parent / link[0], ROOT), page.read_text())

    decisions = "".join(f"  {line}\n" for line in from_root(DECISIONS).splitlines() if line.startswith("- ["))
    entry = f"({DECISIONS.relative_to(ROOT)})\n"
    return from_root(SUMMARY).replace(entry, entry + decisions)


def copy_pages(pages: set[Path], source: Path) -> None:
    """Copies the pages into `source`, with the images and other files that they link to."""
    linked = {(page.parent / link).resolve() for page in pages for link in LINK.findall(page.read_text())}
    for file in pages | linked:
        if file.is_file() and file.is_relative_to(ROOT):
            copy = source / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)


def broken_links(book: Path) -> Iterator[str]:
    """Yields a message for each link in the built HTML whose file or anchor does not exist."""
    texts = {page: page.read_text() for page in sorted(book.rglob("*.html")) if page.name != "404.html"}
    for page, text in texts.items():
        for link in re.findall(r'<\w[^<>]* (?:href|src)="([^"]*)"', text):
            url = urlsplit(html.unescape(link))
            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            has_anchor = not url.fragment or f' id="{unquote(url.fragment)}"' in texts.get(target, "")
            if not url.scheme and not (target.is_relative_to(book) and target.is_file() and has_anchor):
                yield f"{page.relative_to(book)} links to {link}, which is not in the book"


def fail_on(problems: list[str]) -> None:
    if problems:
        sys.exit("\n".join(problems))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path, metavar="OUT_DIR", help="a new or empty directory, or an earlier book")
    out = parser.parse_args().out.resolve()
    if out.exists() and not (out / MARKER).exists() and (out.is_file() or any(out.iterdir())):
        sys.exit(f"{out} is neither an empty directory nor an earlier book, so it is not replaced")
    if not shutil.which("mdbook"):
        sys.exit("mdbook is not on the PATH")

    contents = summary()
    listed = {ROOT / link for link in LINK.findall(contents)}
    pages = {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")} - {SUMMARY}
    fail_on([f"{page} is listed, but does not exist" for page in sorted(listed) if not page.is_file()])
    fail_on([f"{page} is in neither docs/SUMMARY.md nor docs/adr/README.md" for page in sorted(pages - listed)])

    with tempfile.TemporaryDirectory(prefix="miraft-book-") as directory:
        work = Path(directory).resolve()
        copy_pages(listed, work / "src")
        (work / "src/SUMMARY.md").write_text(contents)
        shutil.copy(ROOT / "docs/book/book.toml", work)
        variables = {"MDBOOK_LOG": "warn", **os.environ}
        if subprocess.run(["mdbook", "build"], cwd=work, env=variables, check=False).returncode:
            sys.exit("mdbook failed")
        fail_on(list(broken_links(work / "book")))
        (work / "book" / MARKER).touch()
        if out.exists():
            shutil.rmtree(out)
        shutil.copytree(work / "book", out)
    print(out / "index.html")


if __name__ == "__main__":
    main()

"""Checks that relative Markdown links lead to existing files and headings."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

from blocks import FENCE


def anchors(page: str) -> set[str]:
    """Returns the page's explicit anchors and those that GitHub derives from its headings."""
    prose = FENCE.sub("", page)
    found = set(re.findall(r'<a id="([^"]+)"', prose))
    seen: Counter[str] = Counter()
    for heading in re.findall(r"^#+ (.+)", prose, re.MULTILINE):
        slug = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        found.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
        seen[slug] += 1
    return found


def broken_links(page: Path) -> Iterator[str]:
    prose = re.sub(r"`[^`\n]*`", "", FENCE.sub("", page.read_text("utf-8")))
    for link in re.findall(r"\]\(([^)\s]+)", prose):
        url = urlsplit(link)
        if url.scheme:
            continue
        target = page.parent / unquote(url.path) if url.path else page
        to_heading = url.fragment and target.suffix == ".md"
        if not target.exists() or (
            to_heading and url.fragment not in anchors(target.read_text("utf-8"))
        ):
            yield link

"""The sequence diagram of a frozen leader, as SVG. It shows the scenario that ``fencepost demo`` runs."""

from html import escape

WIDTH, ROW = 880, 42
COLUMNS = {"Application": 90, "Node n1": 280, "Node n2": 540, "Ledger": 790}
APPLICATION, OLD, NEW, LEDGER = COLUMNS.values()
TEXT, LINE, GOOD, WARN, BAD = "#1a202b", "#c3cad5", "#146c3e", "#8a5200", "#b8232b"
STEPS = [
    (APPLICATION, OLD, "pay order-1001", TEXT),
    (OLD, NEW, "commits it, as leader (token 1.1)", TEXT),
    (OLD, OLD, "freezes just before it writes", WARN),
    (NEW, NEW, "is elected leader", TEXT),
    (NEW, LEDGER, "raises the fence to token 1.2", TEXT),
    (NEW, LEDGER, "writes order-1001, token 1.2", GOOD),
    (NEW, APPLICATION, "succeeded", GOOD),
    (OLD, OLD, "wakes, and still believes that it leads", WARN),
    (OLD, LEDGER, "writes order-1001, token 1.1", TEXT),
    (LEDGER, OLD, "refused: the fence is at 1.2", BAD),
    (LEDGER, LEDGER, "one payment", GOOD),
]


def _box(x, y, text, colour):
    width = 7 * len(text) + 32
    frame = f'x="{x - width / 2:.0f}" y="{y - 14}" width="{width:.0f}" height="28" rx="6"'
    return f'<rect {frame} fill="#fff" stroke="{colour}"/>{_text(x, y + 5, text, colour)}'


def _text(x, y, text, colour):
    return f'<text x="{x}" y="{y}" fill="{colour}">{escape(text)}</text>'


def _arrow(start, end, y, text, colour):
    """Draw an arrow. Its text is placed between the sender's vertical line and the next, so that it crosses neither."""
    back = -9 if end > start else 9
    neighbour = min((x for x in COLUMNS.values() if (x - start) * back < 0), key=lambda x: abs(x - start))
    path = f'<path d="M{start} {y + 6}H{end}l{back} -4v8l{-back} -4" stroke="{colour}" fill="{colour}"/>'
    return path + _text((start + neighbour) // 2, y - 2, text, colour)


def frozen_leader():
    rows = [ROW * (number + 2) for number in range(len(STEPS))]
    height = rows[-1] + ROW
    frozen, woken = (y for y, (*_, colour) in zip(rows, STEPS, strict=True) if colour == WARN)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img" '
        'font-family="system-ui, sans-serif" font-size="13" text-anchor="middle">',
        "<title>A frozen leader wakes after a failover, and the ledger refuses its late write</title>",
        f'<rect width="{WIDTH}" height="{height}" rx="8" fill="#fff"/>',
        *(f'<path d="M{x} 34V{height - 12}" stroke="{LINE}"/>' for x in COLUMNS.values()),
        f'<rect x="{OLD - 7}" y="{frozen}" width="14" height="{woken - frozen}" fill="#f3dcb2"/>',
        *(f'<g font-weight="600">{_box(x, 34, name, TEXT)}</g>' for name, x in COLUMNS.items()),
    ]
    for y, (start, end, text, colour) in zip(rows, STEPS, strict=True):
        parts.append(_box(start, y, text, colour) if start == end else _arrow(start, end, y, text, colour))
    return "\n".join([*parts, "</svg>\n"])

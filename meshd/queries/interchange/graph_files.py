"""Exports contact plans as graphs for Gephi, yEd, igraph and networkx.

GraphML holds the links of one instant. GEXF holds all contacts in the plan's window.
"""

from collections.abc import Iterator

from meshd.base.escaping import for_xml
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.timescale import format_time
from meshd.queries.interchange.imported import joined_spans, without_overlaps
from protocols.types import MILLISECOND, SECOND, Instant

_KEYS = (
    ("name", "node", "string"),
    ("kind", "node", "string"),
    ("delay_ms", "edge", "double"),
    ("rate_bps", "edge", "double"),
    ("back_bps", "edge", "double"),
)
"""The GraphML attributes, each as (name, the element it belongs to, type)."""


def write_graphml(plan: ContactPlan, at: Instant) -> Iterator[str]:
    """Yield the lines of a GraphML document of the links that are open at `at`.

    Site 7 becomes the node `n7`. Each edge has the attributes `delay_ms` and `rate_bps`. If its
    two directions differ, `rate_bps` is that from the lower node, and `back_bps` the other.
    """
    plan = without_overlaps(plan)
    yield '<?xml version="1.0" encoding="UTF-8"?>'
    yield '<graphml xmlns="http://graphml.graphdrawing.org/xmlns">'
    for key, of, kind in _KEYS:
        yield f'  <key id="{key}" for="{of}" attr.name="{key}" attr.type="{kind}"/>'
    yield f'  <graph id="meshd" edgedefault="undirected"><desc>{format_time(at)}</desc>'
    for site, (name, kind) in enumerate(zip(plan.names, plan.kinds, strict=True)):
        data = f"<data key='name'>{for_xml(name)}</data><data key='kind'>{kind}</data>"
        yield f'    <node id="n{site}">{data}</node>'
    for row in plan.open_rows(at).tolist():
        a = int(plan.a[row])
        b = int(plan.b[row])
        delay_ms = plan.light_time_ns(a, b, at) / MILLISECOND
        data = f"<data key='delay_ms'>{delay_ms!r}</data>"
        data += f"<data key='rate_bps'>{float(plan.rate_bps[row])!r}</data>"
        if plan.back_bps[row] != plan.rate_bps[row]:
            data += f"<data key='back_bps'>{float(plan.back_bps[row])!r}</data>"
        yield f'    <edge source="n{a}" target="n{b}">{data}</edge>'
    yield "  </graph>"
    yield "</graphml>"


def write_gexf(plan: ContactPlan) -> Iterator[str]:
    """Yield the lines of a dynamic GEXF graph, with one edge per link and one spell per contact.

    Contacts that overlap or touch share a spell. Times are in seconds after the start of the plan,
    which the document's description states.
    """
    end = (plan.end - plan.start) / SECOND
    yield '<?xml version="1.0" encoding="UTF-8"?>'
    yield '<gexf xmlns="http://www.gexf.net/1.2draft" version="1.2">'
    yield f"  <meta><description>seconds after {format_time(plan.start)}</description></meta>"
    yield '  <graph mode="dynamic" defaultedgetype="undirected" timeformat="double"'
    yield f'         start="0.0" end="{end!r}">'
    yield '    <attributes class="node" mode="static">'
    yield '      <attribute id="kind" title="kind" type="string"/>'
    yield "    </attributes>"
    yield "    <nodes>"
    for site, (name, kind) in enumerate(zip(plan.names, plan.kinds, strict=True)):
        values = f'<attvalues><attvalue for="kind" value="{kind}"/></attvalues>'
        yield f'      <node id="{site}" label="{for_xml(name)}">{values}</node>'
    yield "    </nodes>"
    yield "    <edges>"
    for number, ((a, b), intervals) in enumerate(plan.intervals_by_pair().items()):
        spans = joined_spans((begin, finish, None) for begin, finish in intervals)
        spells = "".join(
            f'<spell start="{(begin - plan.start) / SECOND!r}" '
            f'end="{(finish - plan.start) / SECOND!r}"/>'
            for begin, finish, _ in spans
        )
        edge = f'<edge id="{number}" source="{a}" target="{b}">'
        yield f"      {edge}<spells>{spells}</spells></edge>"
    yield "    </edges>"
    yield "  </graph>"
    yield "</gexf>"

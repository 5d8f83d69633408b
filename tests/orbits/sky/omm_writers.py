"""Sample Orbit Mean-Elements Messages (OMM), and a writer for each of their formats."""

import csv
import io
import json
import xml.etree.ElementTree as ET
from typing import Any

FIELDS = {
    "OBJECT_NAME": str,
    "OBJECT_ID": str,
    "EPOCH": str,
    "MEAN_MOTION": float,
    "ECCENTRICITY": float,
    "INCLINATION": float,
    "RA_OF_ASC_NODE": float,
    "ARG_OF_PERICENTER": float,
    "MEAN_ANOMALY": float,
    "EPHEMERIS_TYPE": int,
    "CLASSIFICATION_TYPE": str,
    "NORAD_CAT_ID": int,
    "ELEMENT_SET_NO": int,
    "REV_AT_EPOCH": int,
    "BSTAR": float,
    "MEAN_MOTION_DOT": float,
    "MEAN_MOTION_DDOT": float,
}
"""The OMM keywords of the test messages, in the order of the columns of `ROWS`."""

METADATA = ("OBJECT_NAME", "OBJECT_ID")
"""The OMM keywords that belong in a message's metadata section."""

MEAN = tuple(FIELDS)[2:9]
"""The OMM keywords that belong in a message's section of mean elements."""

ROWS = (
    (
        "ISS (ZARYA)",
        "1998-067A",
        "2020-04-06T19:53:20.932800",
        15.48685836,
        0.000388,
        51.6465,
        341.5807,
        94.4223,
        26.1197,
        0,
        "U",
        25544,
        999,
        22095,
        2.4271e-5,
        8.74e-6,
        0.0,
    ),
    (
        'LATE, "QUOTED" & <ODD>',
        "2026-001A",
        "2026-06-28T12:00:00.000001",
        13.1,
        0.0001234,
        87.9,
        0.0001,
        359.9999,
        180.0,
        0,
        "U",
        999999999,
        1,
        1,
        -1.5e-4,
        -2e-8,
        1e-12,
    ),
    (
        "FAR",
        "2000-002B",
        "2000-01-01T00:00:00.500000",
        1.00273,
        0.7,
        63.4,
        10.0,
        270.0,
        5.0,
        0,
        "U",
        339999,
        7,
        12,
        0.0,
        0.0,
        0.0,
    ),
)
"""The values of the test messages, one row per satellite."""

MESSAGES: list[dict[str, Any]] = [dict(zip(FIELDS, row, strict=True)) for row in ROWS]
"""The test messages, each as a dict from OMM keyword to value."""


def as_json(messages: list[dict[str, Any]]) -> str:
    return json.dumps(messages, indent=1)


def as_csv(messages: list[dict[str, Any]]) -> str:
    out = io.StringIO()
    writer = csv.DictWriter(out, list(FIELDS))
    writer.writeheader()
    writer.writerows(messages)
    return out.getvalue()


def as_kvn(messages: list[dict[str, Any]]) -> str:
    """Write messages as KVN, with units, comments, and META markers in every second message."""
    lines = []
    for number, message in enumerate(messages):
        lines += ["CCSDS_OMM_VERS = 2.0", "CREATION_DATE = 2020-065T16:00:00", "COMMENT a note", ""]
        lines += ["META_START"] if number % 2 else []
        for key, value in message.items():
            unit = " [deg]" if key in MEAN[2:] else " [rev/day]" if key == "MEAN_MOTION" else ""
            lines.append(f"{key} = {value}{unit}")
        lines += ["META_STOP"] if number % 2 else []
    return "\n".join(lines) + "\n"


def as_xml(messages: list[dict[str, Any]]) -> str:
    ndm = ET.Element("ndm")
    for message in messages:
        omm = ET.SubElement(ndm, "omm", id="CCSDS_OMM_VERS", version="3.0")
        ET.SubElement(ET.SubElement(omm, "header"), "ORIGINATOR").text = "MESHD"
        segment = ET.SubElement(ET.SubElement(omm, "body"), "segment")
        metadata = ET.SubElement(segment, "metadata")
        data = ET.SubElement(segment, "data")
        mean = ET.SubElement(data, "meanElements")
        tle = ET.SubElement(data, "tleParameters")
        for key, value in message.items():
            parent = metadata if key in METADATA else mean if key in MEAN else tle
            ET.SubElement(parent, key).text = str(value)
    ET.indent(ndm)
    return '<?xml version="1.0" encoding="UTF-8"?>\n' + ET.tostring(ndm, encoding="unicode")


WRITERS = {
    "OMM in JSON": as_json,
    "OMM in CSV": as_csv,
    "OMM in KVN": as_kvn,
    "OMM in XML": as_xml,
}
"""The function that writes messages in each OMM syntax, keyed by the syntax's name."""

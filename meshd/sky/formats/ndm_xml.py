"""Parses CCSDS navigation data messages (NDM) in XML (CCSDS 505.0) safely, with defusedxml."""

from __future__ import annotations

import re
from xml.sax import SAXException
from xml.sax.handler import ContentHandler

from defusedxml import DefusedXmlException
from defusedxml.sax import parseString

from protocols.errors import InputError


def read_xml(text: str, handler: ContentHandler) -> None:
    """Parse an XML document with a SAX handler.

    Raises:
        InputError: "bad-xml" if the document is malformed or declares entities.
    """
    text = re.sub(r"<\?xml\s[^>]*>", "", text, count=1)  # its declared encoding no longer applies
    try:
        parseString(text.encode(), handler)
    except SAXException as error:
        raise InputError("bad-xml", f"not XML: {error}") from None
    except DefusedXmlException as error:
        raise InputError("bad-xml", f"entities are not allowed in this XML: {error}") from None

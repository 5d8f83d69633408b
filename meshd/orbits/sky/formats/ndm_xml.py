"""Parses CCSDS navigation data messages (NDM) in XML (CCSDS 505.0) safely, with defusedxml."""

import re
from abc import ABC, abstractmethod
from typing import Any
from xml.sax import SAXException
from xml.sax.handler import ContentHandler

from defusedxml import DefusedXmlException
from defusedxml.sax import parseString

from protocols.errors import InputError


class ElementHandler(ContentHandler, ABC):
    """A SAX handler that reports elements by their names without a namespace prefix."""

    def __init__(self) -> None:
        super().__init__()
        self._locator: Any = None
        self._text: list[str] = []

    @abstractmethod
    def on_start(self, element: str, attributes: Any) -> None:
        """Handle the start tag of an element."""

    @abstractmethod
    def on_end(self, element: str, text: str) -> None:
        """Handle the end tag of an element, given the stripped text since the previous tag."""

    @property
    def line(self) -> int:
        """The number of the line that the parser has reached."""
        return int(self._locator.getLineNumber())

    def setDocumentLocator(self, locator: Any) -> None:
        self._locator = locator

    def startElement(self, name: str, attrs: Any) -> None:
        self._text = []
        self.on_start(name.rpartition(":")[2], attrs)

    def characters(self, content: str) -> None:
        self._text.append(content)

    def endElement(self, name: str) -> None:
        text = "".join(self._text).strip()
        self._text = []
        self.on_end(name.rpartition(":")[2], text)


def read_xml(text: str, handler: ElementHandler) -> None:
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

"""Finds what a browser cuts off in the page, both in its elements and on its canvases."""

from playwright.sync_api import FrameLocator, Page

PARTS = "html, header, #facts, #time, #ahead, #why"
"""Selector of the elements that must have room for all of their content."""

_CUT = """parts => parts
  .filter((part) => part.scrollWidth > part.clientWidth
    || (part.matches("header") && part.scrollHeight > part.clientHeight))
  .map((part) => part.id || part.localName)"""
"""A script that returns the names of the elements whose content overflows."""

_DRAWN = """async (canvas) => {
  const g = canvas.getContext("2d");
  const texts = [];
  g.fillText = (text) => texts.push(text);
  const { frames } = meshd.stage;
  meshd.view.camera = { ...meshd.view.camera };
  dispatchEvent(new Event("resize"));
  while (meshd.stage.frames === frames) await new Promise(requestAnimationFrame);
  delete g.fillText;
  return texts;
}"""
"""A script that has the page redrawn, and records the texts of one canvas."""


def cut_parts(page: Page | FrameLocator) -> list[str]:
    """Return the parts of the page that are too small for their content."""
    return page.locator(PARTS).evaluate_all(_CUT)


def drawn_texts(page: Page, canvas: str) -> list[str]:
    """Return the texts that are drawn on a canvas. The picture leaves out those without room."""
    return page.locator(canvas).evaluate(_DRAWN)
